import { mergeConstants } from '../../../worker/communication/calibrate.ts';
import type { TrainedVariable } from '../../../worker/communication/schedule/buckets.ts';
import { type Layer, lowerBoundForLink, predictUpdate } from '../../../worker/communication/schedule/predict-step.ts';
import { layerOperations } from '../../../worker/communication/testing/layer-operations.ts';
import type { LinkConstants } from '../../../worker/communication/types.ts';
import { median } from '../document.ts';
import type { StepTimeline } from '../rank-messages.ts';
import type { RankProcess } from '../ranks.ts';
import { type Policy, type PolicyName, planPolicy, policies } from './policies.ts';
import type { ProfiledLayer } from './profiles.ts';

export interface MeasureStepsOptions {
  layers: readonly ProfiledLayer[];
  /** Scales the element count of every variable. */
  scale: number;
  /** Communication-to-compute ratios: the one-shot all-reduce time of all gradients divided by the compute time. */
  ratios: readonly number[];
  policies: readonly PolicyName[];
  steps: number;
  /** Link bandwidth per rank, if known. Overrides the less accurate calibrated value. */
  bytesPerSecond?: number;
}

export interface MeasuredPolicy {
  ratio: number;
  policy: PolicyName;
  /** Median over the steps. A step ends when the slowest rank has finished it. */
  seconds: number;
  /** As rank 0 saw it. */
  lastStep: StepTimeline;
  /** Total forward and backward time. */
  computeSeconds: number;
  /** See lowerBoundForLink. */
  lowerBoundSeconds: number;
  /** For the scheduled policy: by the predictor of `hayate plan`, from the link's nominal bandwidth. */
  predictedSeconds?: number;
}

export interface MeasuredSteps {
  constants: LinkConstants;
  /** One-shot all-reduce time of all gradients, with no compute. */
  serialSeconds: number;
  results: readonly MeasuredPolicy[];
}

/** Untimed steps that warm up channels and sockets. */
const warmupSteps = 3;

/** Emulates one run on `ranks` for each ratio and policy, sequentially. */
export async function measureSteps(
  ranks: readonly RankProcess[],
  options: MeasureStepsOptions,
): Promise<MeasuredSteps> {
  const { scale, steps } = options;
  const measured = await Promise.all(ranks.map((rank) => rank.request({ kind: 'calibrate' }, 'constants')));
  const constants = mergeConstants(measured.map((response) => response.constants));
  const { bytesPerSecond = 1 / constants.betaSecondsPerByte } = options;
  const variables = variablesOf(options.layers, scale);
  const worldSize = ranks.length;
  const emulate = async (policy: Policy, layers: readonly Layer[]) => {
    const plan = planPolicy(policy, variables, { worldSize, constants, scale });
    const { submits, awaits } = policy;
    const command = { kind: 'emulate', plan, step: { layers, submits, awaits }, steps: warmupSteps + steps } as const;
    const responses = await Promise.all(ranks.map((rank) => rank.request(command, 'emulated')));
    const ends = responses[0]!.endedMs.map((_, step) => Math.max(...responses.map(({ endedMs }) => endedMs[step]!)));
    const seconds = median(ends.slice(warmupSteps).map((end, i) => (end - ends[warmupSteps + i - 1]!) / 1000));
    return { seconds, lastStep: responses[0]!.lastStep };
  };
  const { seconds: serialSeconds } = await emulate(policies.serial, timed(options.layers, variables, 0));
  const results: MeasuredPolicy[] = [];
  for (const ratio of options.ratios) {
    const computeSeconds = serialSeconds / ratio;
    const layers = timed(options.layers, variables, computeSeconds);
    const link = { ...constants, betaSecondsPerByte: 1 / bytesPerSecond };
    const lowerBoundSeconds = lowerBoundForLink(layers, { worldSize, ranksPerHost: 1 }, link);
    const plan = planPolicy(policies.scheduled, variables, { worldSize, constants, scale });
    for (const policy of options.policies)
      results.push({
        ratio,
        policy,
        ...(await emulate(policies[policy], layers)),
        computeSeconds,
        lowerBoundSeconds,
        ...(policy === 'scheduled' && {
          predictedSeconds: predictUpdate(layerOperations(layers, plan), plan, link).seconds,
        }),
      });
  }
  return { constants, serialSeconds, results };
}

export function variablesOf(layers: readonly ProfiledLayer[], scale: number): TrainedVariable[] {
  return layers
    .flatMap(({ variables }, i) =>
      variables.map((elements) => ({ layer: i + 1, elements: Math.ceil(scale * elements) })),
    )
    .map((variable, index) => ({ ...variable, index }));
}

/** Scales the layer times to a total of `computeSeconds`. */
function timed(
  layers: readonly ProfiledLayer[],
  variables: readonly TrainedVariable[],
  computeSeconds: number,
): Layer[] {
  const total = layers.reduce((sum, { forward, backward }) => sum + forward + backward, 0);
  return layers.map(({ forward, backward }, i) => ({
    forwardSeconds: (computeSeconds * forward) / total,
    backwardSeconds: (computeSeconds * backward) / total,
    gradientBytes: 4 * variables.reduce((sum, { layer, elements }) => sum + (layer === i + 1 ? elements : 0), 0),
  }));
}
