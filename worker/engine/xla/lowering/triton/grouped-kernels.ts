import {
  add,
  advance,
  and,
  constant,
  div,
  dot,
  forLoop,
  kernelText,
  lessThan,
  load,
  min,
  mul,
  perColumn,
  perRow,
  range,
  remainder,
  store,
  toBfloat16,
  toInt64,
  type Value,
  when,
} from './builder.ts';
import type { TritonKernel } from './call.ts';
import { blockSizeFor, type Tiles } from './grouped-tiles.ts';

/*
 * The kernels of a grouped matmul in bfloat16. An assignment is a pair of a token and a matrix, and the vector `order`
 * lists the assignments by matrix. A kernel gathers its rows through `order`, and writes each result straight to the
 * row of its assignment, so no tensor is ever sorted or padded. Each element of a result is written by exactly one
 * program, which adds its terms in a fixed order. The results are therefore deterministic.
 */

/** A matrix with a row for each assignment, or for each token. */
export interface Rows {
  features: number;
  /** How many consecutive assignments share a row. */
  assignmentsPerRow: number;
}

/** Offsets have 64 bits, because a tensor may have more than 2³¹ elements. */
const offsetsOf = (indices: Value, stride: number) => mul(toInt64(indices), stride);

function rowOffsetsOf(assignments: Value, { features, assignmentsPerRow }: Rows): Value {
  return offsetsOf(assignmentsPerRow === 1 ? assignments : div(assignments, assignmentsPerRow), features);
}

/** Masks the indices from `size` on. Undefined if `size` is a whole number of blocks, which needs no mask. */
function maskBelow(size: number, indices: Value): Value | undefined {
  return size % Math.max(...indices.shape) === 0 ? undefined : lessThan(indices, size);
}

function both(a: Value | undefined, b: Value | undefined): Value | undefined {
  return a && b ? and(a, b) : (a ?? b);
}

export interface Product {
  /** The inputs whose products are added. Each has its own matrices. */
  terms: readonly Rows[];
  outputs: number;
  /** Whether a matrix has the shape `[inputs, outputs]` instead of `[outputs, inputs]`. */
  transposed: boolean;
}

/** The blocks of a further term take shared memory beside all stages of the first term, so they are shallow. */
const maxFurtherDepth = 32;

/**
 * Multiplies the row of each assignment with its matrix. A program computes a block of columns for one tile, which is
 * up to `tiles.rows` assignments of one matrix. The parameters are:
 *
 * 1. `order`
 * 2. a row for each tile, with its matrix, its first position in `order`, and the end of its matrix's positions
 * 3. the rows and the matrices of each term
 * 4. the result, `[assignments, outputs]`
 */
export function productKernel({ terms, outputs, transposed }: Product, tiles: Tiles): TritonKernel {
  const name = 'grouped_product';
  const columnBlocks = Math.ceil(outputs / tiles.columns);
  const floats = Array<'bf16'>(2 * terms.length + 1).fill('bf16');
  const text = kernelText(name, ['i32', 'i32', ...floats], (program, [order, table, ...pointers]) => {
    // Consecutive programs read the same rows, and find them in the cache.
    const entry = advance(table!, mul(div(program, columnBlocks), 3));
    const [group, first, end] = [0, 1, 2].map((field) => load(advance(entry, field))) as [Value, Value, Value];
    when(lessThan(first, end), () => {
      const positions = range(first, tiles.rows);
      // A tile that is not full repeats its last row, so that the loads in the loop need no mask for rows.
      const assignments = perRow(load(advance(order!, min(positions, add(end, -1)))));
      const columns = perColumn(range(mul(remainder(program, columnBlocks), tiles.columns), tiles.columns));
      const isColumn = maskBelow(outputs, columns);

      /** Returns a function that adds a term. A term of one block is loaded at once, which hides the latency. */
      const prepare = (term: Rows, at: number): ((sums: Value) => Value) => {
        const { features } = term;
        const depth = at === 0 ? tiles.depth : blockSizeFor(features, maxFurtherDepth);
        const rows = advance(pointers[2 * at]!, rowOffsetsOf(assignments, term));
        const matrix = advance(pointers[2 * at + 1]!, offsetsOf(group, outputs * features));
        const matrixColumns = advance(matrix, transposed ? columns : offsetsOf(columns, features));
        const blocksAt = (firstInput: Value): [Value, Value] => {
          const inputs = range(firstInput, depth);
          const across = perColumn(inputs);
          const down = perRow(inputs);
          const weights = advance(matrixColumns, transposed ? offsetsOf(down, outputs) : down);
          return [
            load(advance(rows, across), maskBelow(features, across)),
            load(weights, both(maskBelow(features, down), isColumn)),
          ];
        };
        const bounds = { first: 0, end: features, step: depth };
        if (features > depth) return (sums) => forLoop(bounds, sums, (input, soFar) => dot(...blocksAt(input), soFar));
        const blocks = blocksAt(constant(program, 0, 'i32'));
        return (sums) => dot(...blocks, sums);
      };

      const zeros = constant(program, 0, 'f32', [tiles.rows, tiles.columns]);
      const sums = terms.map(prepare).reduce((soFar, addTerm) => addTerm(soFar), zeros);
      const targets = advance(advance(pointers.at(-1)!, offsetsOf(assignments, outputs)), columns);
      store(targets, toBfloat16(sums), both(lessThan(perRow(positions), end), isColumn));
    });
  });
  return { name, text, warps: tiles.warps, stages: tiles.stages };
}

/**
 * Computes the gradient of each matrix, `[dy.features, x.features]`. A program computes one block of one matrix, in a
 * loop over that matrix's assignments. The parameters are:
 *
 * 1. `order`
 * 2. a row for each matrix, with its first position in `order` and the end of its positions
 * 3. `x` and `dy`
 * 4. the result
 */
export function gradientKernel({ x, dy }: Record<'x' | 'dy', Rows>, tiles: Tiles): TritonKernel {
  const name = 'grouped_gradient';
  const columnBlocks = Math.ceil(x.features / tiles.columns);
  const blocksPerMatrix = Math.ceil(dy.features / tiles.rows) * columnBlocks;
  const text = kernelText(name, ['i32', 'i32', 'bf16', 'bf16', 'bf16'], (program, pointers) => {
    const [order, table, xRows, dyRows, result] = pointers as [Value, Value, Value, Value, Value];
    const group = div(program, blocksPerMatrix);
    const block = remainder(program, blocksPerMatrix);
    const outputs = perRow(range(mul(div(block, columnBlocks), tiles.rows), tiles.rows));
    const inputs = perColumn(range(mul(remainder(block, columnBlocks), tiles.columns), tiles.columns));
    const isOutput = maskBelow(dy.features, outputs);
    const isInput = maskBelow(x.features, inputs);
    const entry = advance(table, mul(group, 2));
    const [first, end] = [0, 1].map((field) => load(advance(entry, field))) as [Value, Value];

    const zeros = constant(program, 0, 'f32', [tiles.rows, tiles.columns]);
    const sums = forLoop({ first, end, step: tiles.depth }, zeros, (position, soFar) => {
      const positions = range(position, tiles.depth);
      const isUsed = lessThan(positions, end);
      const assignments = load(advance(order, positions), isUsed);
      // Both operands are masked, because zero times another group's infinity would be NaN.
      const dyBlock = advance(advance(dyRows, perColumn(rowOffsetsOf(assignments, dy))), outputs);
      const xBlock = advance(advance(xRows, perRow(rowOffsetsOf(assignments, x))), inputs);
      return dot(load(dyBlock, both(perColumn(isUsed), isOutput)), load(xBlock, both(perRow(isUsed), isInput)), soFar);
    });
    const matrix = advance(result, offsetsOf(group, dy.features * x.features));
    store(advance(advance(matrix, offsetsOf(outputs, x.features)), inputs), toBfloat16(sums), both(isOutput, isInput));
  });
  return { name, text, warps: tiles.warps, stages: tiles.stages };
}
