/** If a job without `memory.budget` runs out of device memory at startup, the operator retries with a lower budget. */
import { createHash } from 'node:crypto';
import { type MemoryRetry, maxMemoryRetryEntries } from '@hayate/crds/memory.ts';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { DesiredCondition } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import type { Termination } from './diagnosis.ts';

const maxRetries = 2;
/**
 * After a worker runs out of memory, the retry's budget is this fraction of the peak memory that the worker planned
 * for. Scaling the old budget instead could leave the budget above that peak, so the worker would pick the same plan.
 */
const retryShare = 0.85;
/**
 * The fraction that replaces `retryShare` if the lowered budget is too small for any memory plan. Separately, it caps a
 * retry's budget at 95% of the GPU's memory pool.
 */
const cautiousShare = 0.95;

export interface MemoryDecision {
  /** The failure to record. If a retry's budget is too small to run at all, this is the earlier out-of-memory error. */
  termination: Termination;
  /** The new `status.memoryRetries`, if it changes. A change means a new budget, so all pods must be recreated. */
  retries?: MemoryRetry[];
  isRetry: boolean;
}

/** Decides whether to lower the budget after a failed attempt. After `maxRetries`, only the failure policy applies. */
export function decideMemoryRetry(termination: Termination, job: Job, status: TrainingJobStatus): MemoryDecision {
  const unchanged = { termination, isRetry: false };
  if (job.spec.memory.budget !== undefined) return unchanged;
  const { attempt = 0, memoryRetries = [] } = status;
  const tried = retriesOf(job, status);
  const current = tried.find(isFeasible);
  const mayRetry = tried.length < maxRetries;
  const retry = (planBytes: number, budgetBytes: number, message: string, earlier: readonly MemoryRetry[]) => {
    const sizes = { planBytes, budget: quantityOf(budgetBytes) };
    return [{ attempt, specHash: specHashOf(job), ...sizes, message }, ...earlier].slice(0, maxMemoryRetryEntries);
  };

  if (current !== undefined && termination.reason === 'MemoryBudget') {
    const { exitCode: _ofRefusal, ...pod } = termination;
    const message = `${current.message}; no plan fits the lowered budget of ${current.budget}`;
    const original: Termination = { ...pod, class: 'outOfMemory', reason: 'OutOfMemory', message };
    const marked = memoryRetries.map((each) => (each === current ? { ...each, isInfeasible: true } : each));
    const retries = mayRetry
      ? retry(current.planBytes, cautiousShare * current.planBytes, current.message, marked)
      : marked;
    return { termination: original, retries, isRetry: mayRetry };
  }

  const { startupPlan, message } = termination;
  if (termination.class !== 'outOfMemory' || startupPlan?.device !== 'gpu') return unchanged;
  // During a recovery, only the failed pods are replaced. But a new budget would recreate the healthy pods too. So
  // during a recovery, lower the budget only after two out-of-memory failures in a row.
  if (status.recovery !== undefined && status.failures?.[0]?.class !== 'outOfMemory') return unchanged;
  if (!mayRetry) {
    const outcome = current ? `the budget was already lowered to ${current.budget}` : 'there is no smaller plan';
    return { termination: { ...termination, message: `${message}; ${outcome}` }, isRetry: false };
  }
  // If no memory plan fits the budget, a worker may still run a plan that exceeds the budget. So use the smaller of the
  // plan's peak and the current budget. This ensures that the next budget is lower.
  const planBytes = Math.min(startupPlan.peakBytes, Math.ceil(parseQuantity(current?.budget) ?? Infinity));
  const budgetBytes = Math.min(retryShare * planBytes, cautiousShare * (startupPlan.poolBytes ?? Infinity));
  return { termination, retries: retry(planBytes, budgetBytes, message.slice(0, 768), memoryRetries), isRetry: true };
}

/** Applies the latest retry's budget. Skips budgets that proved too small, or were chosen for a different spec. */
export function withLoweredBudget(job: Job, status: TrainingJobStatus): Job {
  const current = retriesOf(job, status).find(isFeasible);
  return current === undefined ? job : { ...job, loweredBudget: current.budget };
}

/** The MemoryBudgetLowered condition, or none for a job that has never retried. */
export function loweredBudgetCondition(job: Job | undefined, status: TrainingJobStatus): DesiredCondition[] {
  if (job === undefined || status.memoryRetries === undefined) return [];
  const type = 'MemoryBudgetLowered';
  const tried = retriesOf(job, status);
  const current = tried.find(isFeasible);
  if (current === undefined) {
    const why = tried.length > 0 ? 'no smaller plan exists' : 'the spec or the number of workers has changed';
    return [{ type, status: false, reason: 'NotLowered', message: `the lowered budget no longer applies: ${why}` }];
  }
  const { planBytes, budget } = current;
  const message =
    `the job ran out of device memory at startup with a plan of ${quantityOf(planBytes)} per rank, so retry ` +
    `${tried.length - tried.indexOf(current)} of ${maxRetries} plans within ${budget}, which may be slower; ` +
    `restarts keep this budget; set memory.budget: ${budget} to start with it next time`;
  return [{ type, status: true, reason: 'SmallerPlan', message }];
}

/** The retries that apply to the job as it is now, newest first. */
function retriesOf(job: Job, { memoryRetries }: TrainingJobStatus): MemoryRetry[] {
  if (memoryRetries === undefined) return [];
  const specHash = specHashOf(job);
  return memoryRetries.filter((each) => each.specHash === specHash);
}

function isFeasible({ isInfeasible }: MemoryRetry): boolean {
  return isInfeasible !== true;
}

/** Hashes the worker, training and memory settings. A lowered budget applies only while this hash is unchanged. */
function specHashOf({ spec }: Job): string {
  const { replicas, processesPerWorker, resourceName, template } = spec.workers;
  const { steps: _steps, epochs: _epochs, ...training } = spec.training;
  const inputs = [replicas, processesPerWorker, resourceName, template, training, spec.memory];
  return createHash('sha256').update(JSON.stringify(inputs)).digest('hex').slice(0, 16);
}

function quantityOf(bytes: number): string {
  const unit = ['Gi', 'Mi'].find((each) => bytes >= parseQuantity(`1${each}`)!) ?? 'Ki';
  return `${Number((bytes / parseQuantity(`1${unit}`)!).toPrecision(3))}${unit}`;
}
