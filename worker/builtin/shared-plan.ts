import type { DataPlan, PlannedData } from '../data/plan/data-plan.ts';
import { planEvaluatedRows } from '../data/plan/evaluated-rows.ts';
import type { Division } from '../data/plan/split.ts';
import { addSummary, dataScope, sharedAcrossThreads, whileWaiting, withScope } from '../data/scope.ts';
import { formatInteger } from '../format.ts';
import { askRank0 } from '../io/rank0.ts';
import { internalsOf, type PretrainedModel } from '../models/hugging-face/from-pretrained.ts';

/* Rank 0 makes the data plan on its data thread. Every other thread and rank gets that plan. */

/** The plans that this thread knows, by the parameters of their job. */
const plans = new WeakMap<object, DataPlan>();

/**
 * Returns the job's data plan. Call it from a program's `data` or `validation.data`.
 * @param decide runs only on rank 0. `kept` has the decisions that the job takes over from its checkpoint.
 */
export async function agreedPlan<Plan extends DataPlan>(
  parameters: object,
  decide: (kept: DataPlan) => Promise<Plan>,
): Promise<Plan> {
  const plan = await sharedAcrossThreads(JSON.stringify(['data plan', parameters]), async () => {
    const answer = await whileWaiting(askRank0('beginDataPlan'));
    const { decided, kept = {} } = JSON.parse(answer ?? '{}') as { decided?: Plan; kept?: DataPlan };
    if (decided !== undefined) return decided;
    const made = await decide(kept);
    await askRank0('offerDataPlan', JSON.stringify(made));
    return made;
  });
  plans.set(parameters, plan);
  return plan;
}

/**
 * Returns the job's data plan to a function that reads no data, such as `model`. Outside a job, the result is empty if
 * the data cannot be read, so that a dry run can still build a model. The program's `data` reports that error.
 */
export async function planOf(parameters: object, decide: (kept: DataPlan) => Promise<DataPlan>): Promise<DataPlan> {
  if (!plans.has(parameters)) {
    const ofRank0 = await askRank0('dataPlan');
    const decideHere = () => withScope({ ...dataScope(), skip() {} }, () => decide({})).catch(() => ({}));
    plans.set(parameters, ofRank0 === undefined ? await decideHere() : (JSON.parse(ofRank0) as DataPlan));
  }
  return plans.get(parameters)!;
}

/** Whether the job has `steps: 0`. Only the function that decides the plan can ask. */
export const onlyEvaluates = (): boolean => dataScope().length?.steps === 0;

/** Returns the digests of the sources. For an evaluation, it also returns the rows to score. */
export function planOfContent(
  parameters: Parameters<typeof planEvaluatedRows>[0],
  model: PretrainedModel,
  contentDigests: string[],
): Pick<DataPlan, 'contentDigests' | 'evaluated'> {
  if (!onlyEvaluates()) return { contentDigests };
  return { contentDigests, evaluated: planEvaluatedRows(parameters, contentDigests, internalsOf(model).lineage) };
}

/** Returns the split for the job's warnings and checkpoints, and adds it to the summary if it was adjusted. */
export function reportedSplit(
  division: Division,
  noun: 'row' | 'image',
  { evaluated }: DataPlan,
): PlannedData['split'] {
  if (evaluated?.note !== undefined) addSummary(evaluated.note);
  if (evaluated?.warning !== undefined) addSummary('the scored rows may have been trained on', evaluated.warning);
  const { hashes: _, sorted, ...split } = division;
  const validated = split.validatedHashes.length;
  const sizes = `${formatInteger(sorted.length - validated)} for training, ${formatInteger(validated)} for validation`;
  if (split.warning !== undefined) addSummary(`split of the ${noun}s: ${sizes}`, split.warning);
  return split;
}
