import { computeSecondsOf, type Layer, type Operation } from '../schedule/predict-step.ts';
import type { AllReducePlan } from '../types.ts';

/** An update that submits and awaits its buckets layer by layer, after `steps` steps. */
export function layerOperations(
  layers: readonly Layer[],
  { buckets, awaitsAll }: Pick<AllReducePlan, 'awaitsAll'> & { buckets: readonly { id: number; layer: number }[] },
  steps = 1,
): Operation[] {
  const byLayer = Map.groupBy(buckets, ({ layer }) => layer);
  const of = (kind: 'submit' | 'await', some: typeof buckets = []) => some.map(({ id }) => ({ kind, bucket: id }));
  const backward = layers.map(({ backwardSeconds: seconds }, at): Operation[] => [
    { kind: 'backward', layer: at + 1, seconds },
    ...of('submit', byLayer.get(at + 1)),
  ]);
  const forward = layers.flatMap(({ forwardSeconds: seconds }, at): Operation[] => [
    ...of('await', awaitsAll ? buckets : byLayer.get(at + 1)),
    { kind: 'forward', layer: at + 1, seconds },
  ]);
  const step = [...backward.toReversed().flat(), ...forward];
  return [...step, { kind: 'between', layer: 0, seconds: (steps - 1) * computeSecondsOf(step) }];
}
