import { existsSync } from 'node:fs';
import { codeFieldOf } from '@hayate/crds/program.ts';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { describePadding, paddingOfStep } from '@hayate/crds/world-size.ts';
import { sharedStorageProblem } from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { formatCount } from '@hayate/worker/format.ts';
import { dryRunAtSize, dryRunJob } from './dry-run.ts';
import { type Configuration, type Manifest, type Manifests, missingConfiguration } from './manifest.ts';
import type { Terminal } from './output.ts';
import { withStandInModel } from './stages.ts';

/**
 * Builds each job's model, checks its first batch and prints the outcome: valid, invalid, or not checked.
 * @returns the exit status
 */
export async function validate(
  { jobs, configuration }: Manifests,
  terminal: Terminal,
  signal: AbortSignal,
): Promise<number> {
  let status = 0;
  for (const written of jobs) {
    const { job, note, isWholeModel } = withStandInModel(written, jobs);
    const notes = note === undefined ? [] : [note];
    const lacking = whyUnchecked(job, configuration);
    // If the job uses a built-in program, try the dry run even if a Secret is missing. The dry run may still succeed,
    // because the data may be public, or this machine may have its own credentials.
    const isTried = lacking === undefined || job.object.spec.training.program.builtin !== undefined;
    const tried = isTried ? await dryRunJob(job, configuration, { kind: 'validate' }, signal) : undefined;
    const isAboutMergedAdapter = isWholeModel && tried?.ok === false && /contradicts the adapter/.test(tried.problem);
    const unlikeStandIn = isAboutMergedAdapter ? 'the earlier stage has yet to merge its adapter' : undefined;
    const unchecked = lacking ?? tried?.absentModel ?? unlikeStandIn;
    if (tried?.ok === false && unchecked === undefined) {
      terminal.writeError(`${[tried.problem, ...notes].join('\n  ')}\n`);
      status = 2;
    } else {
      const result = tried?.ok ? tried.report : undefined;
      const missing = missingConfiguration(job, configuration).map(
        (name) => `it was checked without ${name}, which is not in these files`,
      );
      const but = result ? [...notes, ...missing, ...result.skipped] : [`its program was not checked: ${unchecked}`];
      const messages = [[`${job.file}: ${job.name} is valid`, ...but].join('; '), ...(result?.initialWeights ?? [])];
      const data = result?.data ?? [];
      for (const { message, sample } of data)
        messages.push(message, ...(sample === undefined ? [] : [sampleLine(sample)]));
      const warnings = [...data.flatMap(({ warning }) => warning ?? []), ...(result?.warnings ?? [])];
      // A stand-in model lacks the stop tokens that the earlier stage adds, so only the job can check the end token.
      const hasStandInModel = note !== undefined;
      for (const { reason, message } of result?.learningWarnings ?? [])
        if (reason !== 'FrozenEndToken' || !hasStandInModel) warnings.push(message);
      if (result !== undefined) warnings.push(...(await reducedSizeWarnings(job, configuration, signal)));
      warnings.push(...clusterWarnings(job));
      if (tried?.ok === false && lacking !== undefined) warnings.push(`without it: ${tried.problem}`);
      messages.push(...warnings.map((warning) => `warning: ${warning}`));
      terminal.write(`${messages.join('\n  ')}\n`);
    }
  }
  return status;
}

/** A classifier trains no token of its text, so its sample has no brackets. */
function sampleLine(sample: string): string {
  return sample.includes('⟦') ? `a sample, with its trained tokens in ⟦ ⟧: ${sample}` : `a sample: ${sample}`;
}

/**
 * Validates an elastic job at two reduced worker counts. The first count is `minReplicas`, where each worker needs the
 * most memory. The second is the count at which batches need the most padding. A failure is only a warning, because the
 * operator skips a worker count at which the job cannot run.
 */
async function reducedSizeWarnings(
  job: Manifest,
  configuration: readonly Configuration[],
  signal: AbortSignal,
): Promise<string[]> {
  const { workers, training } = trainingJobSpec.parse(job.object.spec);
  const { replicas, minReplicas = replicas, processesPerWorker } = workers;
  if (minReplicas === replicas) return [];
  const sizes = Array.from({ length: replicas - minReplicas }, (_, at) => minReplicas + at);
  const { globalBatchSize, microBatchSize } = training;
  const paddingAt = (size: number) => paddingOfStep(globalBatchSize, size * processesPerWorker, microBatchSize);
  const maxPaddingSize = sizes.reduce((max, size) => (paddingAt(size) > paddingAt(max) ? size : max));
  const warnings: string[] = [];
  for (const size of new Set([minReplicas, maxPaddingSize])) {
    const tried = await dryRunAtSize(size, job, configuration, { kind: 'validate' }, signal);
    const atSize = `on ${formatCount(size, 'worker')}, which workers.minReplicas allows`;
    const waste = describePadding(globalBatchSize, size * processesPerWorker, microBatchSize);
    if (!tried.ok) warnings.push(`the job cannot run ${atSize}: ${tried.problem}`);
    else if (waste !== undefined) warnings.push(`${atSize}, padding ${waste}`);
  }
  return warnings;
}

/** Warns if the job needs shared storage but configures none. Such a job works locally, but not on a real cluster. */
export function clusterWarnings({ name, namespace, object }: Manifest): string[] {
  const spec = trainingJobSpec.parse(object.spec);
  const problem = sharedStorageProblem({ name, namespace, uid: 'uid', generation: 1, spec });
  return problem === undefined ? [] : [`a cluster rejects this job unless its jobDefaults provide storage: ${problem}`];
}

function whyUnchecked(job: Manifest, configuration: readonly Configuration[]): string | undefined {
  const { program } = job.object.spec.training;
  const { [codeFieldOf(program)]: module, configMap } = program;
  if (module !== undefined && configMap === undefined && !existsSync(module)) return `${module} is not on this machine`;
  const [missing] = missingConfiguration(job, configuration);
  return missing === undefined ? undefined : `it needs ${missing}, which is not in these files`;
}
