import { type AttentionShapes, type AttentionTarget, chooseAttention } from '../../engine/attention-choice.ts';
import { type ChunkedAttrs, chunkedKernel, chunkIndexType, chunkRunsOf } from '../../engine/chunked.ts';
import type { Computation, TensorType } from '../../engine/computation.ts';
import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { Graph } from '../../graph/graph.ts';

type Call = Computation['calls'][number];

/** The axis of the heads in each tensor of attention, by its name. The mask and the positions have none. */
const headAxes: Readonly<Record<string, number>> = { q: 2, k: 2, v: 2, y: 2, dy: 2, logSumExp: 1, sinks: 0 };
/** The axis of the queries in the tensors that have one. */
const queryAxes: Readonly<Record<string, number>> = { q: 1, y: 1, dy: 1, logSumExp: 2, positions: 1 };
/** For each output of a kernel, the tensor whose layout it has. */
const outputNames: Readonly<Record<string, readonly string[]>> = {
  Attention: ['y', 'logSumExp'],
  AttentionGrad: ['q', 'k', 'v', 'sinks'],
};

/** A GPU needs about this many queries in a block to stay busy. The search tries smaller blocks last. */
const usualBlockQueries = 4096;
const minQueryBlocks = 8;
/** cuDNN has crashed on a mask with more elements than this, counted over all samples (openxla/xla#36454). */
const maxMaskElements = 2 ** 31;
const maxBlockElements = maxMaskElements / 2;

const attentionsOf = ({ nodes }: Graph) => nodes.filter(({ kernel }) => kernel === 'Attention');
const isPacked = ({ inputs, attrs }: Pick<Call, 'inputs' | 'attrs'>) =>
  'positions' in inputs && !('mask' in inputs) && attrs['causal'] === true;
const isMasked = ({ inputs }: Call) => 'mask' in inputs || 'positions' in inputs;

/** The largest number of query heads in a graph's fused attention. 0 if it has none. */
export function headCountOf(graph: Graph): number {
  return Math.max(0, ...attentionsOf(graph).map(({ inputs }) => graph.values[inputs['q'] as number]!.shape[2]!));
}

/** The number of blocks of queries that suits the attention of a graph's packed rows. Undefined if it has none. */
export function queryBlockCountOf(graph: Graph): number | undefined {
  const packed = attentionsOf(graph).find(isPacked);
  if (packed === undefined) return undefined;
  const length = graph.values[packed.inputs['q'] as number]!.shape[1]!;
  return Math.ceil(Math.max(minQueryBlocks, length / usualBlockQueries, length ** 2 / maxBlockElements));
}

/**
 * Runs each attention and its gradient in loops, so that only a part of its temporaries is in memory:
 *
 * - Groups of heads are independent, and each needs only its share of cuDNN's workspace, or of the scores.
 * - Padding and other packed rows are hidden by a mask of queries × keys, and a block of queries needs only its own
 *   part. cuDNN then also computes the scores that a causal mask hides, which doubles a causal attention's arithmetic.
 * @param headGroups the largest number of groups. The groups are of equal size, so there may be fewer.
 * @param gpu if it is set, a mask that would be too large for cuDNN gets more blocks than `queryBlocks`
 */
export function splitAttention(
  computation: Computation,
  headGroups: number,
  queryBlocks: number,
  gpu?: AttentionTarget,
): Computation {
  const { values } = computation;
  const split = (call: Call) => {
    const blocks = gpu === undefined ? queryBlocks : safeBlockCountOf(call, values, queryBlocks, gpu);
    return byHeads(call, values, headGroups, blocks) ?? byQueries(call, values, blocks) ?? call;
  };
  const calls = computation.calls.map((call) => (call.kernel in outputNames ? split(call) : call));
  return calls.every((call, at) => call === computation.calls[at]) ? computation : { ...computation, calls };
}

/** Raises the number of blocks where cuDNN would otherwise get a mask that is too large. */
function safeBlockCountOf(call: Call, values: readonly TensorType[], blocks: number, gpu: AttentionTarget): number {
  if (!isMasked(call)) return blocks;
  const shapes = mapInputs(call, (id) => values[id]!) as AttentionShapes;
  const [samples, queries] = shapes.q.shape as [number, number];
  const maskElements = samples * queries * shapes.k.shape[1]!;
  if (maskElements <= maxMaskElements) return blocks;
  const choice = chooseAttention(shapes, call.attrs, gpu);
  const hasMask = blocks > 1 || (choice.kernel === 'cudnn' && choice.masking === 'bias');
  return hasMask ? Math.max(blocks, Math.ceil(maskElements / maxBlockElements)) : blocks;
}

function byHeads(call: Call, values: readonly TensorType[], maxGroups: number, queryBlocks: number): Call | undefined {
  const headsOf = (name: string) => values[call.inputs[name] as number]!.shape[2]!;
  // The query heads of one key head are split only once each key head has its own group, by a loop within the loop.
  const sharesKeys = headsOf('k') === 1;
  const count = largestDivisor(headsOf(sharesKeys ? 'q' : 'k'), maxGroups);
  if (count === 1) return undefined;
  const { k: _k, v: _v, ...ofQueries } = headAxes;
  const loop = { axes: sharesKeys ? ofQueries : headAxes, length: count, size: 1 };
  return inLoop(call, values, loop, (body) => splitAttention(body, Math.floor(maxGroups / count), queryBlocks));
}

function byQueries(call: Call, values: readonly TensorType[], blocks: number): Call | undefined {
  if (blocks === 1 || !isMasked(call)) return undefined;
  const length = values[call.inputs['q'] as number]!.shape[1]!;
  // With a mask, cuDNN needs an even number of queries.
  const size = Math.min(length, 2 * Math.ceil(length / blocks / 2));
  // Without `maxDocuments`, cuDNN takes a mask instead of offsets.
  const ofBlock = (whole: Call): Call => ({
    ...whole,
    inputs: { ...whole.inputs, firstQuery: 0 },
    attrs: { ...whole.attrs, maxDocuments: undefined },
  });
  // A query of an encoder also attends to later keys, so its block must know where the rows of all keys begin.
  const { positions } = call.inputs;
  const needsKeyPositions = positions !== undefined && call.attrs['causal'] !== true;
  const inputs = needsKeyPositions ? { ...call.inputs, keyPositions: positions } : call.inputs;
  return inLoop({ ...call, inputs }, values, { axes: queryAxes, length, size }, (body) => ({
    ...body,
    calls: body.calls.map(ofBlock),
  }));
}

/**
 * Puts a call into a loop over chunks. A tensor without an entry in `axes` is read whole, and its gradient is summed.
 * @param finish changes the computation of one chunk
 */
function inLoop(
  call: Call,
  values: readonly TensorType[],
  { axes, length, size }: { axes: Readonly<Record<string, number>>; length: number; size: number },
  finish: (body: Computation) => Computation,
): Call {
  const inputs = Object.entries(call.inputs as Record<string, number>);
  const sliced = inputs.filter(([name]) => name in axes);
  const whole = inputs.filter(([name]) => !(name in axes));
  const operands = [...sliced, ...whole];
  const outputs = call.outputs.map((id, at) => [outputNames[call.kernel]![at]!, id] as const);
  const bodyOf = (chunkSize: number): Computation => {
    const chunkTypes = [...operands, ...outputs].map(([name, id]): TensorType => {
      const { shape, type } = values[id]!;
      const axis = axes[name];
      return { shape: axis === undefined ? shape : shape.with(axis, (shape[axis]! / length) * chunkSize), type };
    });
    const types = [chunkIndexType, ...chunkTypes];
    const parameters = [...types.keys()].slice(0, 1 + operands.length);
    const results = [...types.keys()].slice(parameters.length);
    const ofChunk = {
      ...call,
      inputs: Object.fromEntries(operands.map(([name], at) => [name, 1 + at])),
      outputs: results,
    };
    return finish({ values: types, parameters, calls: [ofChunk], results, updates: [] });
  };
  const outerOf = (name: string, id: number) => elementsOf(values[id]!.shape.slice(0, axes[name]));
  const attrs: ChunkedAttrs = {
    length,
    runs: chunkRunsOf(length, size).map((run) => ({ ...run, body: bodyOf(run.size) })),
    inputs: sliced.map(([name, id]) => outerOf(name, id)),
    outputs: outputs.map(([name, id]) => (name in axes ? outerOf(name, id) : 'sum')),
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
