import type { OptimizerOptions } from '../../worker/program/define.ts';
import type { LayerSpec, TestCase } from './test-case.ts';

/** Simplifies a test case one element at a time, for as long as `holds` stays true. */
export async function shrink(testCase: TestCase, holds: (smaller: TestCase) => Promise<boolean>): Promise<TestCase> {
  for (const smaller of simpler(testCase)) {
    if (await holds(smaller)) return shrink(smaller, holds);
  }
  return testCase;
}

function simpler(testCase: TestCase): TestCase[] {
  const { layers, batchSize, optimizer, second, lossSettings, isWeighted, ...others } = testCase;
  const kept = { ...others, layers, batchSize, optimizer };
  return [
    ...(second === undefined
      ? []
      : [{ ...kept, ...(lossSettings && { lossSettings }), ...(isWeighted && { isWeighted }) }]),
    ...(lossSettings === undefined ? [] : [{ ...kept, ...(second && { second }), ...(isWeighted && { isWeighted }) }]),
    ...(isWeighted === undefined
      ? []
      : [{ ...kept, ...(second && { second }), ...(lossSettings && { lossSettings }) }]),
    ...simplerLayers(layers).map((fewer) => ({ ...testCase, layers: fewer })),
    ...(batchSize > 1 ? [{ ...testCase, batchSize: 1 }] : []),
    ...(testCase.microBatches === undefined ? [] : [{ ...testCase, microBatches: undefined }]),
    ...simplerOptimizers(optimizer).map((simple) => ({ ...testCase, optimizer: simple })),
  ];
}

/** SGD with the same options, or the same optimizer with one option removed. */
function simplerOptimizers(optimizer: OptimizerOptions): OptimizerOptions[] {
  const { kind, learningRate, clip, weightDecay } = optimizer;
  const shared = { learningRate, clip, weightDecay };
  const given = Object.entries(shared).filter(([, value]) => value !== undefined);
  return [
    ...(kind === 'sgd' ? [] : [{ kind: 'sgd', ...Object.fromEntries(given) } as OptimizerOptions]),
    ...(typeof learningRate === 'number' ? [] : [{ ...optimizer, learningRate: 0.01 }]),
    ...(['clip', 'weightDecay'] as const).flatMap((name) =>
      optimizer[name] === undefined ? [] : [{ ...optimizer, [name]: undefined }],
    ),
  ];
}

/** Variants with one layer or one layer option removed, including inside branches. */
function simplerLayers(layers: readonly LayerSpec[]): (readonly LayerSpec[])[] {
  return layers.flatMap((layer, at) => {
    const { config, branches = [] } = layer;
    const changed = [
      ...branches.flatMap((branch, which) =>
        simplerLayers(branch).map((each) => ({ ...layer, branches: branches.with(which, each) })),
      ),
      ...Object.keys(config).map((name) => {
        return { ...layer, config: Object.fromEntries(Object.entries(config).filter(([other]) => other !== name)) };
      }),
    ];
    return [layers.toSpliced(at, 1), ...changed.map((other) => layers.with(at, other))];
  });
}
