import type { ChunkedAttrs } from '../../../chunked.ts';
import type { Computation, TensorType } from '../../../computation.ts';
import { elementsOf } from '../../../tensor.ts';
import type { Builder, Tensor } from '../stablehlo/builder.ts';
import { forLoopOfAll } from '../stablehlo/control.ts';
import { add, mul, reshape } from '../stablehlo/ops.ts';
import { convert } from '../stablehlo/types.ts';

export interface ChunkedInputs {
  sliced: Tensor[];
  whole: Tensor[];
}

/**
 * Lowers a loop over chunks to StableHLO's `while`. XLA cannot interleave its iterations, writes each chunk in place,
 * and compiles the body once, whatever the number of chunks.
 * @param types the types of the outputs
 */
export function lowerChunked(
  { sliced, whole }: ChunkedInputs,
  { length, runs, inputs, outputs }: ChunkedAttrs,
  types: readonly TensorType[],
  builder: Builder,
  lowerBody: (body: Computation, parameters: Tensor[], builder: Builder) => Tensor[],
): Tensor[] {
  const viewOf = ({ shape }: TensorType, outer: number) => [outer, length, elementsOf(shape) / outer / length];
  const views = sliced.map((x, at) => reshape(x, viewOf(x, inputs[at]!)));
  let carried = outputs.map((outer, at) => {
    const { shape, type } = types[at]!;
    if (outer === 'sum') return builder.constant(0, type === 'bf16' ? 'f32' : type, shape);
    return builder.constant(0, type, viewOf(types[at]!, outer));
  });
  let offset = 0;
  for (const { body, count, size } of runs) {
    carried = forLoopOfAll(builder.constant(count, 'i32'), carried, (index, soFar, inner) => {
      const first = add(mul(index, size), offset);
      const chunks = views.map((view) => chunkOf(inner(view), first, size));
      const results = lowerBody(body, [first, ...chunks, ...whole.map(inner)], index.builder);
      return soFar.map((output, at) => {
        const result = convert(results[at]!, output.type);
        return outputs[at] === 'sum' ? add(output, result) : withChunk(output, first, size, result);
      });
    });
    offset += count * size;
  }
  return carried;
}

function startOf(first: Tensor): Tensor[] {
  const zero = first.builder.constant(0, 'i32');
  return [zero, first, zero];
}

function chunkOf(view: Tensor, first: Tensor, size: number): Tensor {
  const shape = view.shape.with(1, size);
  return view.builder.op('dynamic_slice', [view, ...startOf(first)], { ...view, shape }, { slice_sizes: shape });
}

function withChunk(view: Tensor, first: Tensor, size: number, chunk: Tensor): Tensor {
  const update = reshape(chunk, view.shape.with(1, size));
  return view.builder.op('dynamic_update_slice', [view, update, ...startOf(first)], view);
}
