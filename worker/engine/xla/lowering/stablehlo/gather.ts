import { dimensionNumbers, region, type Tensor } from './builder.ts';
import { otherAxes, range, sizeOf, stack } from './movement.ts';
import { convert } from './types.ts';

/**
 * Indexes each of `axes` with one of `indices`, which have equal shapes. The result has that shape in place of the
 * first of `axes`. Indices are clamped.
 */
export function gather(x: Tensor, indices: readonly Tensor[], axes = range(indices.length)): Tensor {
  const { shape: indexShape } = indices[0] as Tensor;
  const first = axes[0] as number;
  const kept = otherAxes(x, axes).map((axis) => sizeOf(x, axis));
  const result = { shape: kept.toSpliced(first, 0, ...indexShape), type: x.type };
  return x.builder.op('gather', [x, coordinates(indices)], result, {
    dimension_numbers: dimensionNumbers('gather', {
      offset_dims: range(result.shape.length).toSpliced(first, indexShape.length),
      collapsed_slice_dims: axes,
      start_index_map: axes,
      index_vector_dim: indexShape.length,
    }),
    slice_sizes: x.shape.map((size, axis) => (axes.includes(axis) ? 1 : size)),
  });
}

/** Combines `updates` into `x` at `indices`, one for each leading axis of `x`. Skips indices that are out of bounds. */
export function scatter(
  x: Tensor,
  indices: readonly Tensor[],
  updates: Tensor,
  combine: (current: Tensor, update: Tensor) => Tensor,
): Tensor {
  const indexRank = (indices[0] as Tensor).shape.length;
  const dimensions = dimensionNumbers('scatter', {
    update_window_dims: range(x.shape.length - indices.length, indexRank),
    inserted_window_dims: range(indices.length),
    scatter_dims_to_operand_dims: range(indices.length),
    index_vector_dim: indexRank,
  });
  const operands = [x, coordinates(indices), convert(updates, x.type)];
  const body = region([x.type, x.type], combine);
  return x.builder.op('scatter', operands, x, { scatter_dimension_numbers: dimensions }, [body]);
}

function coordinates(indices: readonly Tensor[]): Tensor {
  const integers = indices.map((index) => convert(index, 'i32'));
  return stack(integers, (indices[0] as Tensor).shape.length);
}
