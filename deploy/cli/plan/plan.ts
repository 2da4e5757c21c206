import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { type TrainingJob, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { formatCount } from '@hayate/worker/format.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { dryRunAtSize, dryRunJob, dryRunVariant } from '../dry-run.ts';
import type { Manifests } from '../manifest.ts';
import type { Terminal } from '../output.ts';
import { withStandInModel } from '../stages.ts';
import { clusterWarnings } from '../validate.ts';
import { checkpointsInPod, predictionEvent, predictionLines } from './report.ts';
import { compareSizes } from './sizes.ts';

const volumeAdvice =
  "hayate plan cannot read a cluster's volume. If the earlier job has succeeded there, run hayate export for it, and " +
  'plan with that folder as the model. If it has not run yet, pass its manifest too.';

/**
 * Prints for each job whether it fits in memory, how long it takes, and what limits its speed.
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
  for (const written of command.jobs) {
    const { job, note } = withStandInModel(written, command.jobs);
    const notes = note === undefined ? [] : [note];
    const options = {
      kind: 'plan' as const,
      gpu: command.gpu,
      link: { bitsPerSecond, localBitsPerSecond, latencySeconds },
      isVerbose: command.verbose,
      calibration: stepMs === undefined ? undefined : { stepSeconds: stepMs / 1000 },
    };
    const { checkpoint, workers, training } = trainingJobSpec.parse(job.object.spec);
    if (worldSizes !== undefined && training.steps === 0) {
      const problem = 'the job has no step whose time could scale, since steps is 0; omit --world-size';
      throw new CommandError('BadInput', `${job.file}: ${job.name}: ${problem}`);
    }
    const result = await dryRunJob(job, command.configuration, options, signal);
    if (!result.ok) {
      const mayBeOnVolume = result.absentModel?.startsWith('job:') && !isS3Url(checkpoint.directory);
      throw new CommandError(
        'BadInput',
        [result.problem, ...notes, ...(mayBeOnVolume ? [volumeAdvice] : [])].join('\n'),
      );
    }
    const warnings = [...notes, ...result.report.warnings, ...clusterWarnings(job)];
    const prediction = { ...result.report, warnings };
    const keep = checkpointsInPod(checkpoint);
    const { replicas, minReplicas = replicas } = workers;
    const { computeFactor } = prediction.forecast;
    const calibration = computeFactor === undefined ? undefined : { computeFactor };
    const briefly = { ...options, isVerbose: false, calibration };
    const atMinimum =
      minReplicas < replicas ? await dryRunAtSize(minReplicas, job, command.configuration, briefly, signal) : undefined;
    const minimum = atMinimum && (atMinimum.ok ? atMinimum.report : atMinimum.problem);
    const predictResized = async (object: TrainingJob, worldSize: number) => {
      const resized = { ...job, object, name: `${job.name} on ${formatCount(worldSize, 'rank')}` };
      const planned = await dryRunVariant(resized, command.configuration, { ...briefly, isBrief: true }, signal);
      return planned.ok ? planned.report : planned.problem;
    };
    const sizeOptions = worldSizes && { worldSizes, ranksPerNode, scalesBatch: command.scaleBatch };
    const sizes = sizeOptions && (await compareSizes(job.object, prediction, sizeOptions, predictResized));
    const lines = command.json
      ? [JSON.stringify(predictionEvent(prediction, keep, minimum, sizes))]
      : [...predictionLines(prediction, keep, minimum, sizes), ''];
    terminal.write(lines.map((line) => `${line}\n`).join(''));
  }
  return 0;
}
