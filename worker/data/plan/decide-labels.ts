import { isDeepStrictEqual } from 'node:util';
import { ProgramError } from '../../errors/program-error.ts';
import { doubtsAboutFolder, planFolderTask } from '../labels/class-folders.ts';
import { planLabels } from '../labels/label-checks.ts';
import { emptyTable, labelsOf, unlistedLabelsOf, withItemsOfLists } from '../labels/label-table.ts';
import { classesOf } from '../labels/label-targets.ts';
import { planTask, type Task } from '../labels/task.ts';
import { isEvaluation, type KeptPlan, type SourcePlan } from './data-plan.ts';
import type { ClassifierFacts, SourceFacts } from './facts.ts';

/**
 * The part of `decide` for classifiers of texts and of images. The labels of `data` decide the task, and those of each
 * source are then mapped to it.
 * @param planned the plan of each source, without its labels
 */
export function decideLabels(
  sources: readonly SourceFacts[],
  classifier: ClassifierFacts,
  planned: readonly SourcePlan[],
  before: KeptPlan | undefined,
): { task: Task; sources: SourcePlan[] } {
  const data = sources.filter(({ isValidation }) => !isValidation);
  const validation = tablesOf(sources.filter(({ isValidation }) => isValidation));
  const job = {
    ...classifier,
    trainsHead: !isEvaluation({ sources: planned }),
    isCut: data.some(({ isCut }) => isCut),
    isResumed: before !== undefined,
    hasNewSources: before?.sources === undefined,
  };
  const { folder, labels: { column: labelColumn = '' } = {} } = data[0]!;
  const taskOfColumn = () => {
    const request = {
      ...job,
      labelColumn,
      where: `column ${labelColumn} of ${data.map(({ path }) => path).join(', ')}`,
      labels: labelsOf(tablesOf(data), validation),
      unlistedLabels: unlistedLabelsOf(tablesOf(data)),
      unlistedValidationLabels: unlistedLabelsOf(validation),
      scores: data.flatMap(({ corpus }) => (corpus ? [corpus.scores] : [])),
      twins: data.find(({ corpus }) => corpus?.twins)?.corpus?.twins,
      savedOutputs: before?.outputs,
    };
    return planTask(request, before?.task);
  };
  const task = folder ? planFolderTask(folder, job, before?.task) : taskOfColumn();
  if (job.hasNewSources && task.reading === 'score') for (const source of sources) refuseHiddenScores(source);

  const classes = classesOf(task);
  const common = {
    ...task,
    classes,
    areClassesGiven: classifier.classes !== undefined,
    isReadingGiven: classifier.numericLabels !== undefined,
    // The labels of a folder are names, so those of a validation file must be names too.
    written: withItemsOfLists(labelsOf(folder ? [emptyTable(0, classes)] : tablesOf(data), validation)),
    trainsHead: job.trainsHead,
    isCut: job.isCut,
  };
  const keptSources = isDeepStrictEqual(task, before?.task) ? before?.sources : undefined;
  const withLabels = (source: SourceFacts, at: number): SourcePlan => {
    const plan = planned[at]!;
    if (plan.use === 'unused') return plan;
    const use = { ...common, isTrained: plan.use === 'train', isValidation: source.isValidation };
    if (source.folder) return { ...plan, warnings: doubtsAboutFolder(source.folder, use) };
    const request = {
      ...use,
      name: `${use.isTrained ? 'training' : 'validation'} data${source.suffix}`,
      labelColumn: source.labels!.column,
      source: source.labels!.table,
      scores: source.corpus?.scores ?? new Float32Array(),
    };
    const { mapping, doubts } = planLabels(request, keptSources?.[at]?.labels);
    return { ...plan, ...(mapping && { labels: mapping }), warnings: doubts };
  };
  return { task, sources: sources.map(withLabels) };
}

const tablesOf = (sources: readonly SourceFacts[]) => sources.flatMap(({ labels }) => labels?.table ?? []);

/** Published test splits hide their labels behind -1. */
function refuseHiddenScores({ path, labels, corpus }: SourceFacts): void {
  const { scores } = corpus!;
  if (scores.length === 0 || scores.some((score) => score !== -1)) return;
  const advice = 'if that means no label, use a split that has scores; if it is a score, add rows with other scores';
  throw new ProgramError('badData', `all rows of ${path} have the label -1 in column ${labels!.column}; ${advice}`);
}
