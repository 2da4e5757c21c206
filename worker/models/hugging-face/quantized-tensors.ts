import { borrowShared, runOnValues } from '../../checkpoint/tasks/pool.ts';
import { type CodeType, codesPerByte, fromE8m0 } from '../../engine/scaled-codes.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { TensorSpec } from '../../graph/saved-model.ts';
import { listNames } from '../files/initial-weights.ts';
import { isFloatType, NonFiniteWeightError, withoutFile } from '../files/read-weights.ts';
import { type FileTensor, readTensor, type StreamedTensor } from '../files/source-tensor.ts';
import { inParts, transposedStack } from '../files/weight-edits.ts';
import type { Json } from './config.ts';
import { type BlockShape, fp8BlocksOf, isQuantized, unreadableFormatProblem } from './quantization-config.ts';
import type { TensorTable } from './tensor-table.ts';

/*
 * Model files store a quantized weight as two tensors: the quantized values (codes) and their scales. This module
 * presents each pair as one dequantized tensor, so that no other code depends on the format. Quantized weights are
 * detected by dtype and tensor name, because the module lists in config.json are often incomplete.
 */

/** Name suffixes of FP8 scales. With either suffix, even `_scale_inv`, the values are multiplied by the scale. */
const fp8Scales = ['_scale_inv', '_scale'];
const weightScale = /(\.weight|_proj)_(scale(_inv)?|scales)$/;
/** Matches the scales of activations and of the KV cache. They are ignored, because only FP8 kernels need them. */
const activationScale = /[._]activation_scale$|\.(input|output|[qkv]|kv|prob)_scale$/;
const mxfp4BlockColumns = 32;

/** Tensor names that identify an unsupported quantization format, even if config.json does not mention the format. */
const otherFormats: readonly [RegExp, string][] = [
  [/\.(qweight|qzeros)$/, 'GPTQ or AWQ'],
  [/\.(absmax|quant_map|SCB)$/, 'bitsandbytes'],
  [/\.weight_(scale_2|global_scale)$/, 'NVFP4'],
  [/\.weight_(packed|zero_point)$/, 'integers of compressed-tensors'],
  [/\.scales$/, 'MLX'],
];

/** The tensors in a model's files. The values and scales of a quantized weight appear as one dequantized tensor. */
export class DequantizedFiles {
  readonly tensors: FileTensor[];
  /** Messages that say why the files cannot be read. Any affected tensor is left out of `tensors`. */
  readonly problems: string[];
  readonly #config: Json;
  readonly #blocks: readonly BlockShape[];
  readonly #table: TensorTable;
  readonly #byName: ReadonlyMap<string, FileTensor>;
  readonly #faults: string[] = [];

  /** @param tensors must have unique names */
  constructor(config: Json, tensors: readonly FileTensor[], table: TensorTable) {
    this.#config = config;
    this.#blocks = fp8BlocksOf(config);
    this.#table = table;
    this.#byName = new Map(tensors.map((tensor) => [tensor.name, tensor]));
    const ignored = isQuantized(config) ? tensors.filter(({ name }) => activationScale.test(name)) : [];
    for (const tensor of ignored) table.assign(tensor, 'buffer');
    const weights = tensors.flatMap((tensor) => this.#weightOf(tensor) ?? []);
    const remaining = weights.filter((tensor) => table.fateOf(tensor) === undefined);
    const { orphans = [], others = [] } = Object.groupBy(remaining, ({ name }) =>
      weightScale.test(name) ? 'orphans' : 'others',
    );
    this.#faults.push(...orphans.map(({ name }) => `${name} is the scale of no quantized weight`));
    this.tensors = others;
    this.problems = this.#describeProblems(tensors);
  }

  #describeProblems(tensors: readonly FileTensor[]): string[] {
    const [, format] = otherFormats.find(([pattern]) => tensors.some(({ name }) => pattern.test(name))) ?? [];
    if (format !== undefined) return [unreadableFormatProblem(format, this.#config)];
    if (this.#faults.length === 0) return [];
    const advice = 'restore the files and the quantization_config of the model, or use the original model';
    return [`its quantized weights cannot be read: ${listNames(this.#faults)}; ${advice}`];
  }

  #weightOf(tensor: FileTensor): FileTensor | undefined {
    const { name, dtype } = tensor;
    const isMxfp4 = dtype === 'U8' && name.endsWith('_blocks');
    if (!isMxfp4 && !/^F8_E[45]/.test(dtype)) return tensor;
    const scaleNames = isMxfp4 ? [name.replace(/blocks$/, 'scales')] : fp8Scales.map((suffix) => name + suffix);
    const scales = scaleNames.map((each) => this.#byName.get(each)).find((each) => each !== undefined);
    for (const part of [tensor, scales]) this.#table.assign(part, 'dequantized');
    if (scales === undefined) return this.#fault(`${name} lacks its scale, ${scaleNames.join(' or ')}`);
    if (!isFloatType(scales.dtype) && !['U8', 'F8_E8M0'].includes(scales.dtype))
      return this.#fault(`${scales.name} is ${scales.dtype}, which is no type of a scale`);
    return isMxfp4 ? this.#mxfp4(tensor, scales) : this.#fp8(tensor, scales);
  }

  /** Dequantizes MXFP4 `codes` of shape `[experts, outputs, inputs / 32, 16]` to `[experts, inputs, outputs]`. */
  #mxfp4(codes: FileTensor, scales: FileTensor): FileTensor | undefined {
    const [experts = 0, outputs = 0, blocks = 0] = codes.shape;
    const grid = [experts, outputs, blocks];
    if (!hasShape(codes, [...grid, mxfp4BlockColumns / 2]) || elementsOf(grid) === 0)
      return this.#fault(`${described(codes)} is not [experts, outputs, blocks, 16]`);
    if (!hasShape(scales, grid)) return this.#fault(`${described(scales)} is not [${grid.join(', ')}]`);
    const stack = { name: codes.name.replace(/_blocks$/, ''), shape: [experts, outputs, blocks * mxfp4BlockColumns] };
    const values = dequantized(stack, 'e2m1', [1, mxfp4BlockColumns], { codes, scales });
    return asFileTensor(transposedStack(values), { format: 'mxfp4', codes, scales });
  }

  #fp8(codes: FileTensor, scales: FileTensor): FileTensor | undefined {
    const { name, shape, dtype } = codes;
    if (dtype !== 'F8_E4M3' || shape.length < 2 || elementsOf(shape) === 0)
      return this.#fault(`${described(codes)} is no matrix in F8_E4M3`);
    if (this.#blocks.length === 0) return this.#fault(`${name} is in FP8, but config.json does not say so`);
    const stack = shape.slice(0, -2);
    const [rows, columns] = shape.slice(-2) as [number, number];
    // Take the block size from config.json. It cannot be derived from the shapes, since the last block may be partial.
    const blocks = this.#blocks.map((block): BlockShape => [Math.min(rows, block[0]), Math.min(columns, block[1])]);
    const gridOf = (block: BlockShape) => [...stack, Math.ceil(rows / block[0]), Math.ceil(columns / block[1])];
    // If a matrix has a single scale, the file may store it as a scalar instead of `[1, 1]`.
    const hasOneScale = elementsOf(scales.shape) === elementsOf(stack);
    const fitting = blocks.filter((block) =>
      hasOneScale ? elementsOf(gridOf(block)) === elementsOf(stack) : hasShape(scales, gridOf(block)),
    );
    if (fitting.length === 0) return this.#fault(`${described(scales)} is not [${gridOf(blocks[0]!).join(', ')}]`);
    if (new Set(fitting.map(String)).size > 1)
      return this.#fault(`${described(scales)} fits several sizes of blocks in config.json`);
    return asFileTensor(dequantized(codes, 'e4m3', fitting[0]!, { codes, scales }), { format: 'fp8', codes, scales });
  }

  #fault(fault: string): undefined {
    this.#faults.push(fault);
  }
}

const hasShape = ({ shape }: TensorSpec, expected: readonly number[]) => shape.join() === expected.join();
const described = ({ name, dtype, shape }: FileTensor) => `${name} (${dtype} [${shape.join(', ')}])`;

/** Labels a dequantized tensor as BF16, its dtype before quantization. An export with merged LoRA saves it as BF16. */
function asFileTensor(values: StreamedTensor, quantized: NonNullable<FileTensor['quantized']>): FileTensor {
  return { ...withoutFile(values, quantized.codes.file, 'BF16'), quantized };
}

/** Returns a tensor that is dequantized on demand. Each read fetches only the data of the requested rows. */
function dequantized(
  spec: TensorSpec,
  type: CodeType,
  [blockRows, blockColumns]: BlockShape,
  stored: Record<'codes' | 'scales', FileTensor>,
): StreamedTensor {
  const [rows, columns] = spec.shape.slice(-2) as [number, number];
  const gridRows = Math.ceil(rows / blockRows);
  const gridColumns = Math.ceil(columns / blockColumns);
  // If the tensor stacks several matrices, `row` is an index into the concatenated rows of all matrices.
  const firstScaleOf = (row: number) =>
    (Math.floor(row / rows) * gridRows + Math.floor((row % rows) / blockRows)) * gridColumns;
  return inParts(spec, columns, async (values, first) => {
    const firstRow = first / columns;
    const firstScale = firstScaleOf(firstRow);
    const firstScales = new Int32Array(values.length / columns).map(
      (_, at) => firstScaleOf(firstRow + at) - firstScale,
    );
    const scales = new Float32Array(firstScales.at(-1)! + gridColumns);
    using borrowed = borrowShared(values.length);
    const codes = new Uint8Array(borrowed.buffer, 0, values.length / codesPerByte[type]);
    await readScales(stored.scales, scales, firstScale);
    await stored.codes.readBytes(codes, first / codesPerByte[type]);
    const source = { type, codes, columns, blockColumns, scales, firstScales };
    if (await runOnValues({ kind: 'dequantize', source }, values)) return;
    const problem = `${stored.codes.name} in ${stored.codes.file} has a value that is NaN or infinite`;
    throw new NonFiniteWeightError('badWeights', `${problem}; use the original model`);
  });
}

async function readScales(tensor: FileTensor, scales: Float32Array, first: number): Promise<void> {
  if (isFloatType(tensor.dtype)) return await readTensor(tensor, scales, first);
  const bytes = new Uint8Array(scales.length);
  await tensor.readBytes(bytes, first);
  fromE8m0(bytes, scales);
}
