import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import { openEngine } from '../../engine/open.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { memoryFile } from '../../io/storage/readable-file.ts';
import { trainedModel, writeModel } from '../export/write-model.ts';
import { parseSafetensors } from '../files/read-weights.ts';
import { loadTensor, readTensor } from '../files/source-tensor.ts';
import { fromPretrained } from './from-pretrained.ts';
import { DequantizedFiles } from './quantized-tensors.ts';
import { TensorTable } from './tensor-table.ts';
import { fixture, programOf, start } from './testing/fine-tune.ts';
import { openStateDict } from './weight-files.ts';

type Stored = [dtype: string, shape: number[], values?: Uint8Array | Float32Array];

async function open(quantization_config: object | undefined, stored: Record<string, Stored>) {
  const entries = Object.entries(stored).map(([name, [storedType, shape, given]]) => {
    const values = given ?? new Uint8Array(elementsOf(shape) * (storedType === 'F32' ? 4 : 1));
    return { name, shape, storedType, storedBytes: values.byteLength, content: new Uint8Array(values.buffer) };
  });
  const file = Buffer.concat([safetensorsHeader(entries, {}), ...entries.map(({ content }) => content)]);
  const { tensors } = await parseSafetensors(memoryFile(file), 'a.safetensors');
  return new DequantizedFiles({ quantization_config }, tensors, new TensorTable(tensors));
}

const fp8 = (weight_block_size: number[] | null) => ({ quant_method: 'fp8', weight_block_size });
const compressed = (...weights: object[]) => ({
  quant_method: 'compressed-tensors',
  format: 'float-quantized',
  config_groups: Object.fromEntries(
    weights.map((each, at) => [at, { weights: { type: 'float', num_bits: 8, ...each } }]),
  ),
});
const inBlocks = (...block_structure: number[]) => ({ strategy: 'block', block_structure });
const mxfp4 = { quant_method: 'mxfp4' };

/** Codes of E4M3 and their values, from table 1 of "FP8 Formats for Deep Learning" and around them. */
const e4m3 = [
  [0x7e, 448],
  [0xfe, -448],
  [0x08, 2 ** -6],
  [0x07, 0.875 * 2 ** -6],
  [0x01, 2 ** -9],
  [0x38, 1],
  [0xbd, -1.625],
] as const;

describe('quantized tensors', () => {
  // transformers cannot read partial blocks. The last shape is read in several parts, and on the thread pool.
  for (const [config, shape, block, scaleShape, tag = ''] of [
    [fp8([16, 16]), [56, 40], [16, 16], [4, 3]],
    [fp8([2, 3]), [3, 5, 10], [2, 3], [3, 3, 4]],
    [fp8(null), [3, 5, 6], [5, 6], [3]],
    [compressed({ strategy: 'tensor' }), [5, 6], [5, 6], [1]],
    [compressed({ strategy: 'channel' }, inBlocks(4, 5)), [5, 6], [4, 5], [2, 2]],
    [compressed({ strategy: 'channel' }, inBlocks(4, 5)), [5, 6], [1, 6], [5, 1]],
    [{ quant_method: 'fp8' }, [2, 1100, 2000], [128, 128], [2, 9, 16], ' @integration'],
  ] as [object, number[], [number, number], number[], string?][])
    it(`are their codes times their scales, for [${shape.join()}] in blocks of [${block.join()}]${tag}`, async () => {
      const [rows, columns] = shape.slice(-2) as [number, number];
      const codes = new Uint8Array(elementsOf(shape)).map((_, at) => e4m3[at % e4m3.length]![0]);
      const scales = new Float32Array(elementsOf(scaleShape)).map((_, at) => 0.3 + at);
      const expected = new Float32Array(codes.length).map((_, at) => {
        const matrix = Math.floor(at / columns / rows);
        const blockRow = Math.floor((Math.floor(at / columns) % rows) / block[0]);
        const blockColumn = Math.floor((at % columns) / block[1]);
        const scale = (matrix * Math.ceil(rows / block[0]) + blockRow) * Math.ceil(columns / block[1]) + blockColumn;
        return e4m3[at % e4m3.length]![1] * scales[scale]!;
      });
      const { tensors, problems } = await open(config, {
        'a.weight_scale_inv': ['F32', scaleShape, scales],
        'a.weight': ['F8_E4M3', shape, codes],
        'a.input_scale': ['F32', []],
      });
      assert.deepEqual([tensors.map(({ name }) => name), problems], [['a.weight'], []]);
      assert.deepEqual(await loadTensor(tensors[0]!), expected);
      const first = Math.floor(codes.length * 0.6) + 1;
      const range = new Float32Array(columns + 2);
      await readTensor(tensors[0]!, range, first);
      assert.deepEqual(range, expected.subarray(first, first + range.length));
    }).timeout(60_000);

  it('may have powers of two as scales', async () => {
    const { tensors } = await open(fp8([1, 1]), {
      'a.weight': ['F8_E4M3', [1, 2], Uint8Array.of(0x38, 0xbd)],
      'a.weight_scale_inv': ['F8_E8M0', [1, 2], Uint8Array.of(124, 128)],
    });
    assert.deepEqual(await loadTensor(tensors[0]!), Float32Array.of(0.125, -3.25));
  });

  it('in MXFP4 have the low four bits first, and the inputs before the outputs', async () => {
    const codes = new Uint8Array(32);
    codes.set([0x10, 0x32, 0x54, 0x76]);
    codes.set([0x9f], 16);
    const { tensors } = await open(mxfp4, {
      'e.up_proj_blocks': ['U8', [1, 2, 1, 16], codes],
      'e.up_proj_scales': ['U8', [1, 2, 1], Uint8Array.of(127, 129)],
    });
    assert.deepEqual([tensors[0]!.name, tensors[0]!.shape], ['e.up_proj', [1, 32, 2]]);
    const values = await loadTensor(tensors[0]!);
    assert.deepEqual([...values.subarray(0, 16)], [0, -24, 0.5, -2, 1, 0, 1.5, 0, 2, 0, 3, 0, 4, 0, 6, 0]);
  });

  it('name the tensor that has a NaN', async () => {
    const { tensors } = await open(fp8(null), {
      'a.weight': ['F8_E4M3', [1, 2], Uint8Array.of(1, 0xff)],
      'a.weight_scale_inv': ['F32', [], Float32Array.of(1)],
    });
    await assert.rejects(loadTensor(tensors[0]!), /a.weight in a.safetensors has a value that is NaN/);
  });

  const weight = { 'a.weight': ['F8_E4M3', [6, 8]] as Stored };
  const scale = (...shape: number[]) => ({ 'a.weight_scale_inv': ['F32', shape] as Stored });
  const blocks = { 'e.up_proj_blocks': ['U8', [2, 3, 1, 16]] as Stored };
  const refusals: [object | undefined, Record<string, Stored>, RegExp][] = [
    [fp8([4, 4]), weight, /a.weight lacks its scale, a.weight_scale_inv or a.weight_scale;/],
    [fp8([4, 4]), scale(2, 2), /a.weight_scale_inv is the scale of no quantized weight/],
    [fp8([4, 4]), { 'a.weight': ['F32', [6, 8]], ...scale(2, 2) }, /is the scale of no quantized weight/],
    [fp8([4, 4]), { ...weight, ...scale(1, 2) }, /a.weight_scale_inv \(F32 \[1, 2\]\) is not \[2, 2\]/],
    [fp8([4, 4]), { ...weight, ...scale() }, /a.weight_scale_inv \(F32 \[\]\) is not \[2, 2\]/],
    [compressed({ strategy: 'channel' }), { ...weight, ...scale(1, 6) }, /is not \[6, 1\]/],
    [compressed(inBlocks(4, 4), inBlocks(5, 5)), { ...weight, ...scale(2, 2) }, /fits several sizes of blocks/],
    [undefined, { ...weight, ...scale() }, /a.weight is in FP8, but config.json does not say so/],
    [
      fp8(null),
      { 'a.weight': ['F8_E5M2', [6, 8]], ...scale() },
      /a.weight \(F8_E5M2 \[6, 8\]\) is no matrix in F8_E4M3/,
    ],
    [mxfp4, blocks, /e.up_proj_blocks lacks its scale, e.up_proj_scales/],
    [mxfp4, { 'e.up_proj_scales': ['U8', [2, 3, 1]] }, /e.up_proj_scales is the scale of no quantized weight/],
    [mxfp4, { ...blocks, 'e.up_proj_scales': ['U8', [2, 1, 3]] }, /\(U8 \[2, 1, 3\]\) is not \[2, 3, 1\]/],
    [undefined, { 'a.qweight': ['U8', [1]], 'a.scales': ['F32', [1]] }, /quantized with GPTQ or AWQ, and only/],
    [undefined, { ...weight, 'a.weight_scale_2': ['F32', []] }, /quantized with NVFP4/],
  ];
  for (const [config, stored, message] of refusals)
    it(`are refused: ${message.source.replaceAll('\\', '')}`, async () =>
      assert.match((await open(config, stored)).problems.join(), message));
});

describe('a quantized model @integration', function () {
  this.timeout(120_000);
  const configOf = (folder: string) => JSON.parse(readFileSync(join(folder, 'config.json'), 'utf8'));

  const card = '---\nlicense: mit\nbase_model:\n- owner/of-card\n---\nbase_model: not/this\n';
  const integers = { ...compressed({ type: 'int', strategy: 'channel' }), format: 'int-quantized' };
  for (const [settings, files, message] of [
    [
      { quantization_config: { quant_method: 'awq', bits: 4 } },
      { 'README.md': card },
      /awq \(bits: 4\).*, owner\/of-card, and/,
    ],
    [
      { quantization_config: { quant_method: 'bitsandbytes' }, _name_or_path: 'a/b' },
      {},
      /bitsandbytes, .*model, a\/b, and/,
    ],
    [{ quantization_config: integers }, {}, /compressed-tensors \(format: "int-quantized"\).*original model, and/],
    [{ quantization_config: { ...fp8(null), expert_dtype: 'fp4' } }, {}, /fp8 \(expert_dtype: "fp4"\)/],
    [
      { quantization_config: { quant_method: 'modelopt', quant_algo: 'FP8' } },
      {},
      /with modelopt \(quant_algo: "FP8"\), and only files with the quant_method fp8 or mxfp4/,
    ],
    [{}, { 'hf_quant_config.json': '{}' }, /quantized with ModelOpt/],
  ] as const)
    it(`is refused with its format: ${message.source.replaceAll('\\', '')}`, async () => {
      using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-quantized-'));
      cpSync(fixture('llama'), folder.path, { recursive: true });
      const contents = { ...files, 'config.json': JSON.stringify({ ...configOf(folder.path), ...settings }) };
      for (const [name, content] of Object.entries(contents)) writeFileSync(join(folder.path, name), content);
      await assert.rejects(fromPretrained(folder.path), message);
    });

  it('is merged to bfloat16 without scales or quantization_config, also in the tensors that are copied', async () => {
    using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-quantized-'));
    const model = fixture('mistral3-fp8');
    const stored = await openStateDict({ name: model });
    assert.ok(stored.some(({ name, dtype }) => name.includes('vision_tower') && dtype === 'F8_E4M3'));
    const { program } = await programOf({ model, learningRate: 0, targetModules: ['q_proj'] });
    const { training, state } = await start(program, await openEngine('wasm'));
    await writeModel(folder.path, trainedModel(training.model, state), ['huggingface'], defaultStorage, {
      merge: true,
    });

    const exported = await openStateDict({ name: folder.path });
    const expected = stored.filter(({ name }) => !name.includes('_scale')).map(({ name }) => `${name} BF16`);
    assert.deepEqual(exported.map(({ name, dtype }) => `${name} ${dtype}`).sort(), expected.sort());
    assert.doesNotMatch(JSON.stringify(configOf(folder.path)), /quantization_config/);
  });
});
