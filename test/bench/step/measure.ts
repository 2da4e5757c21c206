import { mergeConstants } from '../../../worker/communication/calibrate.ts';
import type { TrainedVariable } from '../../../worker/communication/schedule/buckets.ts';
import { type Layer, shortestOver } from '../../../worker/communication/schedule/predict-step.ts';
import type { LinkConstants } from '../../../worker/communication/types.ts';
import { median } from '../document.ts';
import type { RankProcess } from '../ranks.ts';
import { type Policy, type PolicyName, planPolicy, policies } from './policies.ts';
import type { ProfiledLayer } from './profiles.ts';

export interface StepsAsked {
  layers: readonly ProfiledLayer[];
  /** Factor for the number of elements of each variable. */
  scale: number;
  /** Each is the time of a one-shot of everything, divided by the time of computing. */
  ratios: readonly number[];
  policies: readonly PolicyName[];
  steps: number;
  /** Speed of a rank's link, if it is known better than a short measurement can tell. */
  bytesPerSecond?: number;
}

export interface MeasuredPolicy {
  ratio: number;
  policy: PolicyName;
  /** Median over the steps. A step ends when the slowest rank has finished it. */
  seconds: number;
  /** Time of all passes of all layers. */
  computeSeconds: number;
  /** See shortestOver. */
  shortestSeconds: number;
}

export interface MeasuredSteps {
  constants: LinkConstants;
  /** Time of a one-shot of everything, without computing. */
  serialSeconds: number;
  results: readonly MeasuredPolicy[];
}

/** Steps that do not count, until channels and sockets are warm. */
const warmupSteps = 3;

/** Emulates trainings on `ranks`, one after another. */
export async function measureSteps(ranks: readonly RankProcess[], asked: StepsAsked): Promise<MeasuredSteps> {
  const { scale, steps } = asked;
  const measured = await Promise.all(ranks.map((rank) => rank.ask({ kind: 'calibrate' }, 'constants')));
  const constants = mergeConstants(measured.map((answer) => answer.constants));
  const { bytesPerSecond = 1 / constants.betaSecondsPerByte } = asked;
  const variables = variablesOf(asked.layers, scale);
  const worldSize = ranks.length;
  const secondsOf = async (policy: Policy, layers: readonly Layer[]): Promise<number> => {
    const plan = planPolicy(policy, variables, { worldSize, constants, scale });
    const { leaves, awaits } = policy;
    const order = { kind: 'emulate', plan, step: { layers, leaves, awaits }, steps: warmupSteps + steps } as const;
    const answers = await Promise.all(ranks.map((rank) => rank.ask(order, 'emulated')));
    const ends = answers[0]!.endedMs.map((_, step) => Math.max(...answers.map(({ endedMs }) => endedMs[step]!)));
    return median(ends.slice(warmupSteps).map((end, i) => (end - ends[warmupSteps + i - 1]!) / 1000));
  };
  const serialSeconds = await secondsOf(policies.serial, timed(asked.layers, variables, 0));
  const results: MeasuredPolicy[] = [];
  for (const ratio of asked.ratios) {
    const computeSeconds = serialSeconds / ratio;
    const layers = timed(asked.layers, variables, computeSeconds);
    const shortestSeconds = shortestOver(
      layers,
      { worldSize, ranksPerHost: 1 },
      { ...constants, betaSecondsPerByte: 1 / bytesPerSecond },
    );
    for (const policy of asked.policies)
      results.push({
        ratio,
        policy,
        seconds: await secondsOf(policies[policy], layers),
        computeSeconds,
        shortestSeconds,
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

/** The layers, with times that add up to `computeSeconds`. */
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
