import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { dryRunAtSize, dryRunJob } from '../dry-run.ts';
import type { Manifests } from '../manifest.ts';
import type { Terminal } from '../output.ts';
import { clusterWarnings } from '../validate.ts';
import { checkpointsInPod, predictionEvent, predictionLines } from './report.ts';

/**
 * Prints whether each job fits, how long it takes, and what limits it.
 * @returns the exit status
 * @throws CommandError if a job cannot be planned
 */
export async function plan(
  command: CommandOf<'plan'> & Manifests,
  terminal: Terminal,
  signal: AbortSignal,
): Promise<number> {
  const { worldSize: worldSizes, bandwidth: bitsPerSecond, latency: latencySeconds, stepMs } = command;
  const { gpusPerNode: ranksPerNode, intraNodeBandwidth: localBitsPerSecond } = command;
  const stepSeconds = stepMs === undefined ? undefined : stepMs / 1000;
  for (const job of command.jobs) {
    const options = {
      kind: 'plan' as const,
      gpu: command.gpu,
      link: { bitsPerSecond, localBitsPerSecond, latencySeconds },
      isVerbose: command.verbose,
      scaling: worldSizes && { worldSizes, ranksPerNode, stepSeconds },
    };
    const result = await dryRunJob(job, command.configuration, options, signal);
    if (!result.ok) throw new CommandError('BadInput', result.problem);
    const prediction = { ...result.report, warnings: [...result.report.warnings, ...clusterWarnings(job)] };
    const { checkpoint, workers } = trainingJobSpec.parse(job.object.spec);
    const keep = checkpointsInPod(checkpoint);
    const { replicas, minReplicas = replicas } = workers;
    const briefly = { ...options, isVerbose: false, scaling: undefined };
    const atMinimum =
      minReplicas < replicas ? await dryRunAtSize(minReplicas, job, command.configuration, briefly, signal) : undefined;
    const minimum = atMinimum && (atMinimum.ok ? atMinimum.report : atMinimum.problem);
    const lines = command.json
      ? [JSON.stringify(predictionEvent(prediction, keep, minimum))]
      : [...predictionLines(prediction, keep, minimum), ''];
    terminal.write(lines.map((line) => `${line}\n`).join(''));
  }
  return 0;
}
