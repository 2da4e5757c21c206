import { type ChunkedAttrs, chunkedKernel, chunkIndexType } from '../../engine/chunked.ts';
import type { Computation, TensorType } from '../../engine/computation.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { Graph } from '../../graph/graph.ts';

type Call = Computation['calls'][number];

/** The axis of the heads in each tensor of attention, by its name. The mask and the positions have none. */
const headAxes: Readonly<Record<string, number>> = { q: 2, k: 2, v: 2, y: 2, dy: 2, logSumExp: 1, sinks: 0 };
/** For each output of a kernel, the tensor whose layout it has. */
const outputNames: Readonly<Record<string, readonly string[]>> = {
  Attention: ['y', 'logSumExp'],
  AttentionGrad: ['q', 'k', 'v', 'sinks'],
};

/** The largest number of query heads in a graph's fused attention. 0 if it has none. */
export function headCountOf({ nodes, values }: Graph): number {
  const queries = nodes.filter(({ kernel }) => kernel === 'Attention').map(({ inputs }) => inputs['q'] as number);
  return Math.max(0, ...queries.map((id) => values[id]!.shape[2]!));
}

/**
 * Runs each attention and its gradient in a loop over groups of heads, which are independent. Only one group then has
 * temporaries: cuDNN's workspace, or without cuDNN the scores.
 * @param groups the largest number of groups. The groups are of equal size, so there may be fewer.
 */
export function groupHeads(computation: Computation, groups: number): Computation {
  if (groups === 1) return computation;
  const calls = computation.calls.map((call) =>
    call.kernel in outputNames ? inGroups(call, computation.values, groups) : call,
  );
  return { ...computation, calls };
}

function inGroups(call: Call, values: readonly TensorType[], maxGroups: number): Call {
  const inputs = Object.entries(call.inputs as Record<string, number>);
  const headsOf = (name: string) => values[call.inputs[name] as number]!.shape[2]!;
  // The query heads of one key head are split only once each key head has its own group, by a loop within the loop.
  const sharesKeys = headsOf('k') === 1;
  const count = largestDivisor(headsOf(sharesKeys ? 'q' : 'k'), maxGroups);
  if (count === 1) return call;
  const axisOf = (name: string) => (sharesKeys && (name === 'k' || name === 'v') ? undefined : headAxes[name]);
  const outerOf = (name: string, id: number) => elementsOf(values[id]!.shape.slice(0, axisOf(name)));
  const typeInGroup = (name: string, id: number): TensorType => {
    const { shape, type } = values[id]!;
    const axis = axisOf(name);
    return { shape: axis === undefined ? shape : shape.with(axis, shape[axis]! / count), type };
  };

  const sliced = inputs.filter(([name]) => axisOf(name) !== undefined);
  const whole = inputs.filter(([name]) => axisOf(name) === undefined);
  const operands = [...sliced, ...whole];
  const outputs = call.outputs.map((id, at) => [outputNames[call.kernel]![at]!, id] as const);
  const types = [chunkIndexType, ...[...operands, ...outputs].map(([name, id]) => typeInGroup(name, id))];
  const parameters = [...types.keys()].slice(0, 1 + operands.length);
  const results = [...types.keys()].slice(parameters.length);
  const ofGroup = {
    ...call,
    inputs: Object.fromEntries(operands.map(([name], at) => [name, 1 + at])),
    outputs: results,
  };
  const body = { values: types, parameters, calls: [ofGroup], results, updates: [] };
  const attrs: ChunkedAttrs = {
    length: count,
    runs: [{ body: groupHeads(body, Math.floor(maxGroups / count)), count, size: 1 }],
    inputs: sliced.map(([name, id]) => outerOf(name, id)),
    outputs: outputs.map(([name, id]) => (axisOf(name) === undefined ? 'sum' : outerOf(name, id))),
  };
  const idsOf = (some: typeof inputs) => some.map(([, id]) => id);
  return {
    kernel: chunkedKernel,
    inputs: { sliced: idsOf(sliced), whole: idsOf(whole) },
    attrs,
    outputs: call.outputs,
  };
}

function largestDivisor(of: number, max: number): number {
  let divisor = Math.min(of, max);
  while (of % divisor !== 0) divisor -= 1;
  return divisor;
}
