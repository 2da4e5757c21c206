import type { OptimizerOptions } from '../../worker/program/define.ts';
import type { Described, DescribedLayer } from './described.ts';

/** The smallest training found of which `holds` is still true, one thing being left out at a time. */
export async function shrink(
  described: Described,
  holds: (smaller: Described) => Promise<boolean>,
): Promise<Described> {
  for (const smaller of simpler(described)) {
    if (await holds(smaller)) return shrink(smaller, holds);
  }
  return described;
}

function simpler(described: Described): Described[] {
  const { layers, batchSize, optimizer, second, lossSettings, isWeighted, ...others } = described;
  const kept = { ...others, layers, batchSize, optimizer };
  return [
    ...(second === undefined
      ? []
      : [{ ...kept, ...(lossSettings && { lossSettings }), ...(isWeighted && { isWeighted }) }]),
    ...(lossSettings === undefined ? [] : [{ ...kept, ...(second && { second }), ...(isWeighted && { isWeighted }) }]),
    ...(isWeighted === undefined
      ? []
      : [{ ...kept, ...(second && { second }), ...(lossSettings && { lossSettings }) }]),
    ...simplerLayers(layers).map((fewer) => ({ ...described, layers: fewer })),
    ...(batchSize > 1 ? [{ ...described, batchSize: 1 }] : []),
    ...simplerOptimizers(optimizer).map((simple) => ({ ...described, optimizer: simple })),
  ];
}

/** Plain descent with the same settings, or the same optimizer without one of them. */
function simplerOptimizers(optimizer: OptimizerOptions): OptimizerOptions[] {
  const { kind, learningRate, clip, weightDecay, gradientAccumulationSteps } = optimizer;
  const shared = { learningRate, clip, weightDecay, gradientAccumulationSteps };
  const given = Object.entries(shared).filter(([, value]) => value !== undefined);
  return [
    ...(kind === 'sgd' ? [] : [{ kind: 'sgd', ...Object.fromEntries(given) } as OptimizerOptions]),
    ...(typeof learningRate === 'number' ? [] : [{ ...optimizer, learningRate: 0.01 }]),
    ...(['clip', 'weightDecay', 'gradientAccumulationSteps'] as const).flatMap((name) =>
      optimizer[name] === undefined ? [] : [{ ...optimizer, [name]: undefined }],
    ),
  ];
}

/** Without a layer, without one of the ways to it, or without one of its settings. */
function simplerLayers(layers: readonly DescribedLayer[]): (readonly DescribedLayer[])[] {
  return layers.flatMap((layer, at) => {
    const { config, ways = [] } = layer;
    const changed = [
      ...ways.flatMap((way, which) => simplerLayers(way).map((each) => ({ ...layer, ways: ways.with(which, each) }))),
      ...Object.keys(config).map((name) => {
        return { ...layer, config: Object.fromEntries(Object.entries(config).filter(([other]) => other !== name)) };
      }),
    ];
    return [layers.toSpliced(at, 1), ...changed.map((other) => layers.with(at, other))];
  });
}
