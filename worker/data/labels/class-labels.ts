import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { NumericLabels } from '../../program/pretrained.ts';
import { classesLine, classNamed, normalizedLabel } from './class-names.ts';
import { indicesOf, type LabelMapping, labelLookup, noLabel, positionsOf } from './label-lookup.ts';
import { isNumber, type Labels, type LabelTable } from './label-table.ts';

export const isIndexBelow = (label: string, count: number) => /^(0|[1-9]\d*)$/.test(label) && Number(label) < count;
/** Whether distinct labels are the numbers from 0 on, without a gap. */
export const areIndices = (labels: readonly string[]) => labels.every((label) => isIndexBelow(label, labels.length));
export const withoutNoLabel = (labels: readonly string[]) => labels.filter((label) => label !== noLabel);

export interface LabelRequest {
  /** The model's classes, in the order of its outputs. */
  classes: readonly string[];
  /** Whether `classes` is the user's parameter, as opposed to a list that was derived from the data. */
  areClassesGiven: boolean;
  /** The data source whose labels are mapped. */
  source: Pick<LabelTable, 'labels' | 'classLists'>;
  /** The labels of all sources, as they are written in the files. */
  written: Omit<Labels, 'rows'>;
  /** The name of the source in messages, such as `training data`. */
  name: string;
  labelColumn: string;
  /** Whether `maxRows` cuts any source of the training data. */
  isCut: boolean;
  /** Whether the job trains on rows of this source. */
  isTrained: boolean;
  /** Whether the job trains on any source. Otherwise it keeps the model's head as it is. */
  trainsHead: boolean;
  /** The task's decision, if it has one. */
  numericLabels?: NumericLabels | undefined;
  /** Whether `numericLabels` is the user's parameter. Default: false. */
  isReadingGiven?: boolean;
}

type ClassList = readonly string[];

/**
 * Decides how the labels of one source name the classes. A Parquet file may list the names of its classes in its
 * metadata, and its labels are then these names. The first rule that applies to a label decides:
 *
 * 1. If a file's list holds only indices into the given `classes`, and some of them are not names in `classes`, the
 *    file's labels are these indices. `class_encode_column` of `datasets` writes such a list: `0, 1, 10, 11, 2, …`.
 *    The exception is a list with a name that rule 3 gives to a class, such as `1, 2` beside another file's `1, 2, 3`.
 *    A name must mean the same class in both files.
 * 2. A label that names a class, even in another case, gets that class's name.
 * 3. If a file's list is as long as the given `classes`, each other name in the list gets the name of the class at the
 *    same position. See {@link renamedClasses}. A list with a name that still matches no class is refused.
 * 4. If all labels are now names of classes, each label is the class of its name. Otherwise all labels are indices into
 *    `classes`. The training data decides this for all sources. But if `classes` is given, a source decides for itself
 *    if it has a list or if no class is a number, because a name cannot then be mistaken for an index. `numericLabels`
 *    replaces this rule, and a file with a list then always has names.
 * 5. The label -1 drops its rows, if a file lists the classes or if every class has another label. Otherwise -1 might
 *    stand for the missing class.
 * 6. Any other label is refused.
 *
 * @param kept the source's mapping in the checkpoint. It holds for as long as it knows every label.
 * @returns the mapping, and what had to be assumed
 * @throws ProgramError if a list or a label is refused
 */
export function planMapping(request: LabelRequest, kept?: LabelMapping): { mapping: LabelMapping; doubts: string[] } {
  const { classes, areClassesGiven, source, written, numericLabels } = request;
  const names = classes.map(normalizedLabel);
  const byName = positionsOf(names);
  const byIndex = positionsOf(indicesOf(classes));

  const hasIndices = (list: ClassList) =>
    areClassesGiven && list.every((label) => byIndex.has(label)) && !list.every((label) => byName.has(label));
  const otherLists = written.lists.filter((list) => !hasIndices(list));
  const renamedByOthers = renamedClasses(otherLists, names);
  const isNumbered = (list: ClassList) => hasIndices(list) && !list.some((label) => renamedByOthers.has(label));
  const numbered = new Set(source.classLists.filter(isNumbered).flat());
  const namedLists = written.lists.filter((list) => !isNumbered(list));
  const ownNamedLists = source.classLists.filter((list) => !isNumbered(list));

  const renamed = areClassesGiven ? renamedClasses(namedLists, names) : new Map<string, string>();
  const nameOf = (label: string) => classNamed(label, names) ?? renamed.get(label) ?? label;
  const isListed = (label: string) => label === noLabel || byName.has(nameOf(label));
  const unlisted = ownNamedLists.find((list) => !list.every(isListed));
  const unknownLabelOf = (mapping: LabelMapping) => {
    const classOf = labelLookup(classes, mapping);
    return source.labels.find((label) => classOf(label) === undefined);
  };
  const holding = kept !== undefined && unknownLabelOf(kept) === undefined ? kept : undefined;
  if (holding === undefined && areClassesGiven && unlisted !== undefined) {
    const problem = `a file of the ${request.name} names its classes ${textOf(unlisted)}, but classes has other names`;
    throw new ProgramError('badData', `${problem}; list these names in classes, or rename them in the file`);
  }

  const found = written.found.map(nameOf);
  const decidesForItself = areClassesGiven && (source.classLists.length > 0 || !names.some(isNumber));
  const deciding = decidesForItself ? source.labels.filter((label) => !numbered.has(label)).map(nameOf) : found;
  const hasNames = numericLabels
    ? numericLabels === 'names' || source.classLists.length > 0
    : withoutNoLabel(deciding).every((label) => byName.has(label));
  const meantBy = (label: string) => {
    if (!numbered.has(label)) return renamed.get(label);
    return hasNames ? names[Number(label)] : undefined;
  };
  const mapping: LabelMapping = holding ?? {
    meaning: hasNames ? 'names' : 'indices',
    renamed: source.labels.flatMap((label) => (meantBy(label) === undefined ? [] : [[label, meantBy(label)!]])),
    dropsMinusOne: source.classLists.length > 0 || withoutNoLabel(found).length >= classes.length,
  };
  const usesNames = mapping.meaning === 'names';
  const unknown = unknownLabelOf(mapping);
  if (unknown !== undefined) {
    const problem = `column ${request.labelColumn} of the ${request.name} has ${textOf(nameOf(unknown))}, and not ${textOf(usesNames ? names : indicesOf(classes))}`;
    const advice = adviceOnUnknownLabel(request, found);
    const why = numericLabels === 'indices' && !usesNames ? `, which are the indices of ${textOf(classes)}` : '';
    throw new ProgramError('badData', `${problem}${why}; ${advice}`);
  }

  // All sources have the same classes, so warn of the classes only with the training data.
  const labels = { found, declared: written.declared.map(nameOf), lists: written.lists };
  const assumesIndices = !request.trainsHead && !usesNames && numericLabels === undefined;
  const warnsOfClasses = request.isTrained || assumesIndices;
  const doubts = warnsOfClasses ? doubtsAboutClasses(request, labels, numbered.size > 0) : [];
  const indexThatIsName =
    numericLabels === 'indices' && !usesNames && areAllAmong(found, names) ? withoutNoLabel(found)[0] : undefined;
  if (indexThatIsName !== undefined && !request.isReadingGiven) {
    const meaning = `${indexThatIsName} means the class ${textOf(classes[Number(indexThatIsName)])}`;
    const advice = 'if they are names, set numericLabels: names, and otherwise numericLabels: indices';
    doubts.push(`the labels are read as indices, as in earlier training, so ${meaning}; ${advice}`);
  }
  const ownNames = new Set(ownNamedLists.flat());
  const moved = [...renamed].filter(([label]) => ownNames.has(label));
  if (moved.length > 0) {
    const from = moved.map(([label]) => label);
    const to = moved.map(([, name]) => name);
    doubts.push(`the classes ${textOf(from)} are read as ${textOf(to)}, by their order; check the order of classes`);
  }
  const reordered = namedLists.find((list) => list.some((label, at) => nameOf(label) !== names[at]));
  if (!usesNames && reordered !== undefined) {
    const problem = 'the labels are indices into classes, but a Parquet file has these classes in another order';
    doubts.push(`${problem}; if the labels count as in that file, set classes to ${textOf(reordered)}`);
  }
  return { mapping, doubts };
}

const areAllAmong = (labels: readonly string[], names: readonly string[]) =>
  new Set(withoutNoLabel(labels)).isSubsetOf(new Set(names));

/** @param found the labels of all sources */
function adviceOnUnknownLabel(request: LabelRequest, found: readonly string[]): string {
  const { classes, source, numericLabels, trainsHead } = request;
  const other = numericLabels === 'names' ? 'indices' : 'names';
  const labelsOfOther = other === 'names' ? classes.map(normalizedLabel) : indicesOf(classes);
  // Without the rows that do not fit, all other labels would be off by one.
  if (numericLabels !== undefined && areAllAmong(found, labelsOfOther))
    return `if the labels are ${other}, set numericLabels: ${other}`;
  if (!trainsHead) return evaluationAdvice(classes, source.classLists.flat());
  return 'correct it, or list all classes in classes';
}

/**
 * What to do about a label that an evaluated model lacks.
 * @param declared the classes that Parquet files name
 */
export function evaluationAdvice(classes: readonly string[], declared: readonly string[]): string {
  const advice = 'write each label as one of these, and remove the rows of other classes';
  if (declared.length !== classes.length) return advice;
  return `${advice}; if the file names the same classes in the same order, set ${classesLine(classes)}`;
}

/**
 * Maps the names in the files' metadata that are not among `classes` to the classes at the same positions. A list is
 * renamed only if it is as long as `classes`, and if none of its names is known at another position.
 */
function renamedClasses(lists: readonly ClassList[], classes: readonly string[]): Map<string, string> {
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
 * Describes what Hayate had to assume about the classes.
 * @param listsIndices whether a file of the source lists its classes as indices
 */
function doubtsAboutClasses(
  { classes, areClassesGiven, isCut, trainsHead, numericLabels, isReadingGiven }: LabelRequest,
  { found, declared, lists }: LabelRequest['written'],
  listsIndices: boolean,
): string[] {
  const names = classes.map(normalizedLabel);
  const labelled = withoutNoLabel(found);
  const fitsNames = areAllAmong(found, names);
  const usesIndices = (numericLabels === 'indices' && declared.length === 0) || !fitsNames;
  // The parameter confirms nothing about classes that are no numbers.
  const isConfirmed = isReadingGiven === true && numericLabels !== undefined;
  // `planMapping` has its own warning for indices that could be names.
  const assumesOrder = usesIndices && !fitsNames && !isConfirmed;
  const present = new Set(found);
  const firstClass = `0 is ${textOf(classes[0])}`;
  const doubts: string[] = [];
  const hasRows = (at: number) => present.has(names[at]!) || (usesIndices && present.has(String(at)));
  const absent = classes.filter((_, at) => !hasRows(at));
  if (absent.length > 0 && isCut)
    doubts.push(`the rows within maxRows lack the classes ${textOf(absent)}; remove maxRows, or shuffle the file`);
  if (areClassesGiven) {
    const mayCountFromOne = assumesOrder && !listsIndices && labelled.every(isNumber) && !labelled.includes('0');
    if (mayCountFromOne) doubts.push(`the labels are indices into classes, where ${firstClass}, but no row has 0`);
    return doubts;
  }
  if (assumesOrder) {
    // An evaluation keeps the model's head, so it cannot have the classes in another order.
    const [model, advice] = trainsHead
      ? ['base model', 'set classes to the names in the order of your labels']
      : ['model', 'if your labels count in another order, replace them with the names'];
    const assumption = `the labels have no names, so those of the ${model} are assumed: ${firstClass}, 1 is ${textOf(classes[1])}`;
    doubts.push(`${assumption}${classes.length > 2 ? ', and so on' : ''}; ${advice}`);
  }
  if (declared.length === 0 && names.includes(noLabel) && areIndices(labelled))
    doubts.push('-1 is trained as a class; set classes, without it if it means no label');
  const undeclared = declared.length > 0 ? new Set(labelled).difference(new Set(declared)) : [];
  const sets = lists.map((list) => new Set(list));
  const partial = [...new Set(lists.flat())].filter((name) => !sets.every((set) => set.has(name)));
  partial.push(...undeclared);
  if (partial.length > 0)
    doubts.push(`only some of the files name the classes ${textOf(partial)}; correct the files, or set classes`);
  return doubts;
}
