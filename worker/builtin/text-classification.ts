import { z } from 'zod';
import { classNamed, normalizedLabel } from '../data/text/documents.ts';
import { classifiedSamples } from '../data/text/samples.ts';
import { sourceOf } from '../data/text/tokenizer.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { pretrainedLabels } from '../models/hugging-face/build-model.ts';
import { defineTraining } from '../program/define.ts';
import {
  buildOptions,
  checkCombinations,
  classesParameter,
  maxSkippedSamples,
  openModel,
  optimizer,
  validationSchedule,
} from './fine-tuning.ts';
import { type Labels, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  textColumn: z.string().default('text'),
  labelColumn: z.string().default('label'),
  classes: classesParameter,
});
type Parameters = z.output<typeof schema>;

/** The label of unlabelled rows in GLUE, SNLI and IMDB. In other datasets, -1 can be a real class. */
const noLabel = '-1';

const data = textData<Parameters>({
  corpusOptions: async (parameters) => ({
    tokenizer: (await openEncoder(parameters)).tokenizer,
    format: 'classification',
    column: parameters.textColumn,
    labels: {
      column: parameters.labelColumn,
      allowed: parameters.classes && [
        ...parameters.classes.map(normalizedLabel),
        ...indicesOf(parameters.classes),
        noLabel,
      ],
    },
  }),
  isPacked: () => false,
  maxLength: modelMaxLength,
  async samples(corpus, options, parameters, written) {
    const classes = await classesOf(parameters, written);
    const names = classes.map(normalizedLabel);
    const renamed = parameters.classes ? renamedClasses(written.lists, names) : new Map<string, string>();
    const nameOf = (label: string) => classNamed(label, names) ?? renamed.get(label) ?? label;
    const isListed = (label: string) => label === noLabel || names.includes(nameOf(label));
    const unlisted = parameters.classes && corpus.classLists.find((list) => !list.every(isListed));
    if (unlisted !== undefined) {
      const problem = `a file of the ${options.name} names its classes ${textOf(unlisted)}, but classes has other names`;
      throw new ProgramError('badData', `${problem}; list these names in classes, or rename them in the file`);
    }
    const labels = { ...written, found: written.found.map(nameOf), declared: written.declared.map(nameOf) };
    const ownLabels = corpus.labels.map(nameOf);
    // The label column holds either class names or class indices. Sources may differ in this only if the user has given
    // the order of the classes, and no name can be mistaken for an index.
    const mayDiffer = parameters.classes !== undefined && !names.some(isNumber);
    const deciding = withoutNoLabel(mayDiffer ? ownLabels : labels.found);
    const values = deciding.every((label) => names.includes(label)) ? names : indicesOf(classes);
    const hasAllClasses = corpus.classLists.length > 0 || withoutNoLabel(labels.found).length >= classes.length;
    const classOf = ownLabels.map((label) => {
      if (values.includes(label)) return values.indexOf(label);
      // The label -1 means "unlabelled" only if every class already has another label. Otherwise -1 might stand for
      // the missing class, so report an error.
      if (label === noLabel && hasAllClasses) return -1;
      const problem = `column ${parameters.labelColumn} of the ${options.name} has ${textOf(label)}, and not ${textOf(values)}`;
      throw new ProgramError('badData', `${problem}; correct it, or list all classes in classes`);
    });
    // All sources have the same classes, so warn only with the training data.
    const doubts = options.name.startsWith('training') ? doubtsAbout(classes, labels, parameters) : [];
    const moved = [...renamed].filter(([label]) => corpus.classLists.flat().includes(label));
    if (moved.length > 0) {
      const from = moved.map(([label]) => label);
      const to = moved.map(([, name]) => name);
      doubts.push(`the classes ${textOf(from)} are read as ${textOf(to)}, by their order; check the order of classes`);
    }
    const isReordered = (list: readonly string[]) => list.some((label, at) => nameOf(label) !== names[at]);
    const reordered = values === names ? undefined : written.lists.find(isReordered);
    if (reordered !== undefined) {
      const problem = 'the labels are indices into classes, but a Parquet file has these classes in another order';
      doubts.push(`${problem}; if the labels count as in that file, set classes to ${textOf(reordered)}`);
    }
    const maxLength = await modelMaxLength(parameters);
    if (options.sequenceLength > maxLength)
      doubts.push(
        `a pipeline with truncation cuts texts at the tokenizer's model_max_length; set sequenceLength to ${maxLength}`,
      );
    const warning = doubts.length > 0 ? doubts.join('; ') : undefined;
    return { ...classifiedSamples(corpus, options, { names: classes, classOf, warning }), classes };
  },
});

/** Fine-tunes BERT on rows with a text and its class. */
export default defineTraining({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { build } = await openEncoder(parameters);
    const { shape, labels = { found: ['LABEL_0', 'LABEL_1'], declared: [], lists: [] } } =
      await data.describe(parameters);
    return build(tf, { ...shape, labels: await classesOf(parameters, labels), ...buildOptions(parameters) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: data.training,
  maxSkippedSamples,
  validation: {
    data: data.validation,
    metrics: ['accuracy', 'macroF1Score', 'confusionMatrix'],
    onStart: true,
    schedule: validationSchedule,
  },
});

const openEncoder = (parameters: Parameters) => openModel(parameters, ['bert']);

/** The number of tokens to which a pipeline of transformers truncates a text. */
async function modelMaxLength(parameters: Parameters): Promise<number> {
  const settings = sourceOf((await openEncoder(parameters)).tokenizer)?.config?.settings;
  const length = settings?.['model_max_length'] ?? settings?.['max_len'];
  return typeof length === 'number' && length >= 2 ? Math.floor(length) : Infinity;
}

const indicesOf = (classes: readonly string[]) => classes.map((_, index) => String(index));
const areIndices = (labels: readonly string[]) => indicesOf(labels).every((index) => labels.includes(index));

const withoutNoLabel = (labels: readonly string[]) => labels.filter((label) => label !== noLabel);
const isNumber = (label: string) => /^-?\d*\.?\d+(e[-+]?\d+)?$/i.test(label);

/**
 * Maps the names in the files' metadata that are not among `classes` to the classes at the same positions. A list is
 * renamed only if it is as long as `classes`, and if none of its names is known at another position.
 */
function renamedClasses(lists: Labels['lists'], classes: readonly string[]): Map<string, string> {
  const renamed = new Map<string, string>();
  for (const list of lists) {
    const known = list.map((name) => classNamed(name, classes) ?? renamed.get(name));
    const isAligned = known.every((name, at) => name === undefined || name === classes[at]);
    if (list.length !== classes.length || !isAligned) continue;
    for (const [at, name] of list.entries()) if (known[at] === undefined) renamed.set(name, classes[at]!);
  }
  return renamed;
}

/**
 * Returns the class names in label order. If the data's labels match the pretrained model's class names or indices,
 * returns the model's order, so that its classification head can be reused.
 * @throws ProgramError if the labels do not look like classes
 */
async function classesOf(parameters: Parameters, { found, declared }: Labels): Promise<string[]> {
  if (parameters.classes !== undefined) return parameters.classes;
  const refuse = (problem: string, advice: string) => {
    const column = `column ${parameters.labelColumn} of ${parameters.data.map(({ path }) => path).join(', ')}`;
    return new ProgramError('badData', `${column} ${problem}; ${advice}`);
  };
  const labelled = withoutNoLabel(found);
  const undeclared = labelled.filter((label) => !declared.includes(label));
  if (declared.length > 0 && undeclared.some(isNumber))
    throw refuse(
      'has class names in some files and numbers in others',
      'list the names in classes, in the order of the numbers',
    );
  const odd = undeclared.find((label) => scoreOrList.test(label));
  if (odd !== undefined)
    throw refuse(
      `has ${textOf(odd)}, which looks like a score or a list, but each row needs one class`,
      'set labelColumn to a column of classes, or list these values in classes',
    );

  const isUnlabelled = labelled.length > 2 && areIndices(labelled);
  const sorted = (isUnlabelled ? labelled : found).toSorted((a, b) => Number(a) - Number(b) || (a < b ? -1 : 1));
  const own = declared.length > 0 ? [...declared, ...undeclared] : sorted;
  // Count the classes that have rows, because a file may name more. A model of one class is always right.
  const present = declared.length > 0 && labelled.length > 0 ? labelled : own;
  if (present.length < 2) {
    const isCut = parameters.data.some(({ maxRows }) => maxRows !== undefined);
    const advice = isCut
      ? 'remove maxRows or shuffle the file, because its first rows have the same class'
      : 'set labelColumn to a column with at least 2 classes';
    throw refuse(`has only ${textOf(present)}`, advice);
  }
  const known = pretrainedLabels((await openEncoder(parameters)).config) ?? [];
  const isAll = (values: string[]) => {
    if (values.length !== own.length) return false;
    const matched = new Set(own.map((name) => classNamed(name, values)));
    return !matched.has(undefined) && matched.size === own.length;
  };
  return isAll(known.map(normalizedLabel)) || (declared.length === 0 && isAll(indicesOf(known))) ? known : own;
}

/** Matches `3.5`, and lists as a CSV file has them: `[0 2]`, `['a', 'b']` or `[]`. */
const scoreOrList = /^-?\d*\.\d+(e[-+]?\d+)?$|^\[\s*(['"\d].*)?\]$/s;

/** Describes what Hayate had to assume about the classes. */
function doubtsAbout(classes: readonly string[], { found, declared, lists }: Labels, parameters: Parameters): string[] {
  const names = classes.map(normalizedLabel);
  const labelled = withoutNoLabel(found);
  const usesIndices = !labelled.every((label) => names.includes(label));
  const firstClass = `0 is ${textOf(classes[0])}`;
  const doubts: string[] = [];
  const hasRows = (at: number) => found.includes(names[at]!) || (usesIndices && found.includes(String(at)));
  const absent = classes.filter((_, at) => !hasRows(at));
  if (absent.length > 0 && parameters.data.some(({ maxRows }) => maxRows !== undefined))
    doubts.push(`the rows within maxRows lack the classes ${textOf(absent)}; remove maxRows, or shuffle the file`);
  if (parameters.classes !== undefined) {
    const mayCountFromOne = usesIndices && labelled.every(isNumber) && !labelled.includes('0');
    if (mayCountFromOne) doubts.push(`the labels are indices into classes, where ${firstClass}, but no row has 0`);
    return doubts;
  }
  if (usesIndices) {
    const assumption = `the labels have no names, so those of the base model are assumed: ${firstClass}, 1 is ${textOf(classes[1])}`;
    doubts.push(
      `${assumption}${classes.length > 2 ? ', and so on' : ''}; set classes to the names in the order of your labels`,
    );
  }
  if (declared.length === 0 && names.includes(noLabel) && areIndices(labelled))
    doubts.push('-1 is trained as a class; set classes, without it if it means no label');
  const undeclared = declared.length > 0 ? labelled.filter((label) => !declared.includes(label)) : [];
  const partial = [...new Set(lists.flat())].filter((name) => !lists.every((list) => list.includes(name)));
  partial.push(...undeclared);
  if (partial.length > 0)
    doubts.push(`only some of the files name the classes ${textOf(partial)}; correct the files, or set classes`);
  const alike = Map.groupBy(names, (name) => name.toLowerCase())
    .values()
    .find(({ length }) => length > 1);
  if (declared.length === 0 && alike !== undefined)
    doubts.push(`${textOf(alike)} are trained as different classes; correct the labels, or set classes`);
  return doubts;
}
