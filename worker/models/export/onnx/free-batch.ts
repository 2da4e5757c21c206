import { isDeepStrictEqual } from 'node:util';
import type { Initializer, OnnxModel, OnnxNode, Shape, ValueInfo } from './graph.ts';

type Three<T> = readonly [T, T, T];

/**
 * Makes one model for every batch size from the translations at three sizes. Two of them show how each size grows with
 * the batch, and the third checks that. Returns undefined if the translations differ in any other way.
 */
export function withFreeBatch(models: Three<OnnxModel>, batchSizes: Three<number>): OnnxModel | undefined {
  const [{ graph, initializers }] = models;
  const withoutSizes = (model: OnnxModel) => [
    model.graph.nodes,
    model.initializers.map((each) => (each.kind === 'sizes' ? { ...each, values: [] } : each)),
  ];
  if (!models.every((model) => isDeepStrictEqual(withoutSizes(model), withoutSizes(models[0])))) return undefined;

  const batch = '/batch';
  const nodes: OnnxNode[] = [];
  const node = (op: string, inputs: string[], output: string, attributes = {}) =>
    nodes.push({ op, inputs, outputs: [output], attributes });
  const freed: Initializer[] = [];
  for (const [at, initializer] of initializers.entries()) {
    if (initializer.kind !== 'sizes') {
      freed.push(initializer);
      continue;
    }
    const { name, values, isReshape } = initializer;
    const slopes = slopesOf(
      models.map((model) => (model.initializers[at] as typeof initializer).values),
      batchSizes,
    );
    if (slopes === undefined) return undefined;
    const growing = slopes.filter((slope) => slope !== 0).length;
    // Runtimes optimize a constant shape best, and Reshape can infer one size.
    if (growing === 0 || (growing === 1 && isReshape)) {
      freed.push({ ...initializer, values: values.map((value, axis) => (slopes[axis] === 0 ? value : -1)) });
      continue;
    }
    const offsets = values.map((value, axis) => value - slopes[axis]! * batchSizes[0]);
    freed.push(
      { ...initializer, name: `${name}/slopes`, values: slopes },
      { ...initializer, name: `${name}/offsets`, values: offsets },
    );
    if (nodes.length === 0) {
      node('Shape', [graph.inputs[0]!.name], `${batch}/shape`, { end: 1 });
      node('Squeeze', [`${batch}/shape`], batch);
    }
    node('Mul', [batch, `${name}/slopes`], `${name}/scaled`);
    node('Add', [`${name}/scaled`, `${name}/offsets`], name);
  }

  const named = (side: 'inputs' | 'outputs'): ValueInfo[] =>
    graph[side].map((info, at) => {
      const shape = info.shape!.map((size, axis) => {
        const sizes = models.map((model) => model.graph[side][at]!.shape![axis]);
        if (sizes.every((each) => each === size)) return size;
        return isDeepStrictEqual(sizes, batchSizes) ? 'batch' : `${info.name}_${axis}`;
      });
      return { ...info, shape };
    });
  return {
    graph: { nodes: [...nodes, ...graph.nodes], inputs: named('inputs'), outputs: named('outputs') },
    initializers: freed,
  };
}

/** By how much each value grows with each sample. Undefined unless all grow evenly. */
function slopesOf(traced: readonly Shape[], [first, second, third]: Three<number>): number[] | undefined {
  const [atFirst, atSecond, atThird] = traced as Three<Shape>;
  const slopes = atFirst.map((value, at) => (atSecond[at]! - value) / (second - first));
  const isEven = slopes.every(
    (slope, at) => Number.isInteger(slope) && atThird[at] === atFirst[at]! + slope * (third - first),
  );
  return isEven ? slopes : undefined;
}
