import { createHash } from 'node:crypto';
import { cpSync, mkdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { crc32, gzipSync } from 'node:zlib';
import type * as fc from 'fast-check';
import * as api from '../../../worker/api.ts';
import { encodeCheckpoint, formatVersion, safetensorsHeader } from '../../../worker/checkpoint/format.ts';
import { buildTraining } from '../../../worker/compile/build.ts';
import { libvips } from '../../../worker/data/image/libraries.ts';
import { createScope, withScope } from '../../../worker/data/scope.ts';
import { DataServer } from '../../../worker/data/testing/data-server.ts';
import { fixture as dataFixture } from '../../../worker/data/testing/shards.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import { defaultStorage } from '../../../worker/io/storage/open-storage.ts';
import { readModel } from '../../../worker/models/files/read-model.ts';
import { readWeights } from '../../../worker/models/files/read-weights.ts';
import type { StreamedTensor } from '../../../worker/models/files/source-tensor.ts';
import type { Json } from '../../../worker/models/hugging-face/config.ts';
import { DequantizedFiles } from '../../../worker/models/hugging-face/quantized-tensors.ts';
import { openRepository } from '../../../worker/models/hugging-face/repository.ts';
import { TensorTable } from '../../../worker/models/hugging-face/tensor-table.ts';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { openStateDict } from '../../../worker/models/hugging-face/weight-files.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';
import { binaryMutation, jsonMutation, type Mutation } from './mutations.ts';

export interface Reader {
  valid: Buffer;
  mutation: fc.Arbitrary<Mutation>;
  /** Stores the bytes, with valid checksums if the format has any, and reads them as a worker does. */
  read: (bytes: Buffer) => Promise<unknown>;
}

/** The current input is in this directory. */
export const server = await DataServer.start();
const engine = await openEngine('wasm');
const map = () => ({ x: Float32Array.of(0) });
const json = (value: unknown) => Buffer.from(JSON.stringify(value));
const binary = (valid: Buffer, read: Reader['read']): Reader => ({ valid, mutation: binaryMutation, read });
const structured = (valid: Buffer, read: Reader['read']): Reader => ({ valid, mutation: jsonMutation, read });

async function readSamples(open: () => Promise<api.IndexedDataset>): Promise<void> {
  const data = await withScope(createScope(), open);
  for (const index of [0, data.numSamples >> 1, data.numSamples - 1]) await data.getItem(index, Math.random);
}

async function readValues(opening: Promise<StreamedTensor[]>): Promise<void> {
  for (const tensor of await opening) await Array.fromAsync(tensor.chunks());
}

/** Builds and plans a model, which allocates no weights. */
function build(model: TrainingProgram['model']) {
  const loss: TrainingProgram['loss'] = (tf, _, prediction) => tf.mean(prediction);
  const program = { model, loss, optimizer: () => ({ kind: 'sgd', learningRate: 1 }) as const, data: () => [] };
  return buildTraining({ program, parameters: {}, batchSize: 1, seed: 0, recycling: true, engine });
}

function safetensors(header: Buffer, values: Uint8Array): Buffer {
  const length = Buffer.alloc(8);
  length.writeUInt32LE(header.length);
  return Buffer.concat([length, header, values]);
}

/** @param info the JSON of the checkpoint's metadata */
function checkpoint(info: Buffer): Buffer {
  const metadata = { sha256: '0'.repeat(64), formatVersion, hayate: String(info) };
  const header = safetensorsHeader([{ name: 'w', shape: [2] }], metadata);
  header.write(createHash('sha256').update(header).digest('hex'), header.indexOf('0'.repeat(64)));
  return Buffer.concat([header, Buffer.alloc(8)]);
}

function withTarChecksums(bytes: Buffer): Buffer {
  for (let at = 0; at + 512 <= bytes.length; at += 512) {
    const header = bytes.subarray(at, at + 512);
    if (header.toString('latin1', 257, 262) !== 'ustar') continue;
    const sum = header.fill(' ', 148, 156).reduce((total, byte) => total + byte, 0);
    header.write(`${sum.toString(8).padStart(6, '0')}\0`, 148);
  }
  return bytes;
}

function withPngChecksums(bytes: Buffer): Buffer {
  for (let at = 8; at + 12 <= bytes.length; ) {
    const end = at + 8 + bytes.readUInt32BE(at);
    if (end + 4 <= bytes.length) bytes.writeUInt32BE(crc32(bytes.subarray(at + 4, end)), end);
    at = end + 4;
  }
  return bytes;
}

let folders = 0;
/** Replaces one file of a model. `fromPretrained` remembers a folder, so each has a new name. */
function modelFile(model: string, name: string, read: (folder: string) => Promise<unknown>): Reader {
  return structured(readFileSync(fixture(`${model}/${name}`)), async (bytes) => {
    const folder = `model-${folders++}`;
    cpSync(fixture(model), server.path(folder), { recursive: true });
    await read(path.dirname(server.write(`${folder}/${name}`, bytes)));
  });
}

const config = (model: string) =>
  modelFile(model, 'config.json', async (folder) => {
    const pretrained = await api.fromPretrained(folder);
    await build((tf) => pretrained.build(tf, { sequenceLength: 4 }));
  });

async function readDequantized(settings: Json, file: string): Promise<void> {
  const stored = await openStateDict({ name: path.dirname(file) });
  const { tensors, problems } = new DequantizedFiles(settings, stored, new TensorTable(stored));
  if (problems.length > 0) throw new Error(problems.join());
  await readValues(Promise.resolve(tensors));
}

/** The readers of a quantized model: of its settings, of the header of its weights, and of all their bytes. */
function quantized(model: string): Record<string, Reader> {
  const file = fixture(`${model}/model.safetensors`);
  const { quantization_config } = JSON.parse(readFileSync(fixture(`${model}/config.json`), 'utf8'));
  const valid = readFileSync(file);
  const headerEnd = 8 + valid.readUInt32LE();
  mkdirSync(server.path(model));
  const read = (bytes: Buffer) =>
    readDequantized({ quantization_config }, server.write(`${model}/model.safetensors`, bytes));
  return {
    [`quantization_config of ${model}`]: structured(json(quantization_config), async (bytes) =>
      readDequantized({ quantization_config: JSON.parse(String(bytes)) }, file),
    ),
    [`header of ${model}`]: structured(valid.subarray(8, headerEnd), (header) =>
      read(safetensors(header, valid.subarray(headerEnd))),
    ),
    [`weights of ${model}`]: binary(valid, read),
  };
}

const tensors = [{ name: 'w', shape: [2], data: new Float32Array(2) }];
const digest = createHash('sha256').update(Buffer.alloc(8)).digest('hex');
const saved = { model: { topology: {}, weights: [{ name: 'w', layersName: 'w' }] } };
const [checkpointHeader] = encodeCheckpoint('job', { step: 1, tensors }, [digest], saved);
const checkpointInfo = JSON.parse(Buffer.from(checkpointHeader!).toString('utf8', 8)).__metadata__.hayate;

const dense = { class_name: 'Dense', config: { name: 'd', units: 2, use_bias: false, batch_input_shape: [null, 1] } };
const layersModel = json({
  modelTopology: { class_name: 'Sequential', config: { name: 's', layers: [dense] } },
  weightsManifest: [{ paths: ['weights.bin'], weights: [{ name: 'd/kernel', shape: [1, 2], dtype: 'float32' }] }],
});
server.write('weights.bin', Buffer.alloc(8));

const tar = readFileSync(dataFixture('pax.tar'));
const indexed = { map, index: server.path('index.json') };
await api.webDataset(server.write('indexed.tar', tar), indexed);

const textOptions = { tokenizer: await api.loadTokenizer(fixture('llama3/tokenizer.json')), sequenceLength: 4 };
const textFile = (name: string) => (bytes: Buffer) =>
  readSamples(() => api.textDataset(server.write(name, bytes), textOptions));
const document = json({ text: 'the quick brown fox', other: [1] });
const chat = json({ messages: ['user', 'assistant'].map((role) => ({ role, content: 'a' })) });
const chatTemplate = "{% for at in range(messages | length) %}{{ messages[at].content + '.' }}{% endfor %}";
const readChat = (bytes: Buffer, template: string) =>
  readSamples(() => api.textDataset(server.write('a.jsonl', bytes), { ...textOptions, chatTemplate: template }));
const tokenizers = readFileSync(dataFixture('tokenizers.jsonl'), 'utf8').trim().split('\n');

const photo = readFileSync(new URL('../../../worker/data/image/testing/rgb.jpg', import.meta.url));
const image = async (format: 'jpeg' | 'png' | 'webp' | 'tiff' | 'gif') =>
  binary(await libvips()(photo).toFormat(format).toBuffer(), async (bytes) => {
    server.write('images/a/1.png', format === 'png' ? withPngChecksums(bytes) : bytes);
    await api.imageFolder(server.path('images'), { transforms: [api.transforms.resize([8, 8])] }).getItem(0);
  });
mkdirSync(server.path('images/a'), { recursive: true });

const hubFile = Buffer.from('{}');
const oid = createHash('sha1').update('blob 2\0{}').digest('hex');
for (const folder of ['api/models/a/revision', 'api/models/a/tree', `a/resolve/${oid}`])
  mkdirSync(server.path(folder), { recursive: true });
server.write(`a/resolve/${oid}/config.json`, hubFile);
for (const name of ['revision/main', `tree/${oid}`]) server.write(`api/models/a/${name}`, '');
const respond = (body: Buffer) => server.faults.push((response) => response.writeHead(200).end(body));

export const readers: Record<string, Reader> = {
  safetensors: binary(
    safetensors(json({ w: { dtype: 'BF16', shape: [2], data_offsets: [0, 4] } }), Buffer.alloc(4)),
    (bytes) => readValues(readWeights(server.write('a.safetensors', bytes), '/')),
  ),
  'safetensors header': structured(json({ w: { dtype: 'F32', shape: [1, 2], data_offsets: [0, 8] } }), (header) =>
    readValues(readWeights(server.write('a.safetensors', safetensors(header, Buffer.alloc(8))), '/')),
  ),
  'safetensors index': modelFile('llama3', 'model.safetensors.index.json', (name) =>
    readValues(openStateDict({ name })),
  ),
  ...quantized('qwen3_moe-fp8'),
  ...quantized('qwen2-fp8'),
  ...quantized('gpt_oss-mxfp4'),
  checkpoint: structured(Buffer.from(checkpointInfo), async (info) => {
    const file = server.write('a.safetensors', checkpoint(info));
    await readValues(readWeights(file, '/'));
    await readModel(file, defaultStorage);
  }),
  'model.json': structured(layersModel, (bytes) => readValues(readWeights(server.write('model.json', bytes), '/'))),
  'tf.loadLayersModel': structured(layersModel, (bytes) =>
    build((tf) => tf.loadLayersModel(pathToFileURL(server.write('model.json', bytes)).href)),
  ),
  ...Object.fromEntries(
    ['llama3', 'gpt2', 'bert-classifier', 'vit', 'resnet'].map((name) => [`config.json of ${name}`, config(name)]),
  ),
  'preprocessor_config.json': modelFile('resnet', 'preprocessor_config.json', async (folder) =>
    api.decodeImage(photo, (await api.fromPretrained(folder)).imageTransforms()),
  ),
  ...Object.fromEntries(
    tokenizers
      .map((line) => JSON.parse(line).tokenizer)
      .map((tokenizer) => [
        `${tokenizer.model.type} tokenizer`,
        structured(json(tokenizer), async (bytes) => {
          const loaded = await api.loadTokenizer(server.write('tokenizer.json', bytes));
          loaded.decode(loaded.encode('The quick brown fox, 疾風'));
        }),
      ]),
  ),
  'Hub listing': structured(json([{ path: 'config.json', size: 2, oid }]), async (listing) => {
    server.faults.length = 0;
    for (const body of [json({ sha: oid }), listing]) respond(body);
    const env = { HF_ENDPOINT: server.url(''), HF_HOME: server.path(`hub-${folders++}`) };
    await (await openRepository('a', undefined, env)).fetch(['config.json']);
  }),
  ...Object.fromEntries(
    ['none', 'delta', 'snappy', 'lz4', 'zstd'].map((name) => [
      `Parquet (${name})`,
      binary(readFileSync(dataFixture(`${name}.parquet`)), (bytes) =>
        readSamples(() => api.parquetDataset(server.write('a.parquet', bytes), { map })),
      ),
    ]),
  ),
  tar: binary(tar, (bytes) =>
    readSamples(() => api.webDataset(server.write('a.tar', withTarChecksums(bytes)), { map })),
  ),
  'tar index': structured(readFileSync(indexed.index), (bytes) => {
    server.write('index.json', bytes);
    return readSamples(() => api.webDataset(server.path('indexed.tar'), indexed));
  }),
  text: binary(document, textFile('a.txt')),
  JSONL: structured(document, textFile('a.jsonl')),
  'JSON array': structured(json([{ prompt: 'a', completion: 'b' }]), textFile('a.json')),
  CSV: binary(Buffer.from('text,other\n"the ""quick"" fox",1\n'), textFile('a.csv')),
  chat: structured(chat, (bytes) => readChat(bytes, chatTemplate)),
  'chat template': binary(Buffer.from(chatTemplate), (bytes) => readChat(chat, String(bytes))),
  gzip: binary(gzipSync(document), textFile('a.jsonl.gz')),
  tokens: binary(Buffer.alloc(64), (bytes) =>
    readSamples(() => api.tokenDataset(server.write('a.bin', bytes), { dtype: 'uint32', sequenceLength: 4 })),
  ),
  JPEG: await image('jpeg'),
  PNG: await image('png'),
  WebP: await image('webp'),
  TIFF: await image('tiff'),
  GIF: await image('gif'),
};
