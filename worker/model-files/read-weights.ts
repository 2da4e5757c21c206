import { stat } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { z } from 'zod';
import { type ReadableFile, readBytes } from '../checkpoint/file.ts';
import { defaultStorage } from '../data/storage/open-storage.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import { canonicalWeightNames } from '../graph/weight-names.ts';
import { ProgramError } from '../program/program-error.ts';

/** The parts of a TensorFlow.js model.json needed to read its weights. */
const modelJson = z.object({
  modelTopology: z.unknown(),
  weightsManifest: z.array(
    z.object({
      paths: z.array(z.string()),
      weights: z.array(z.looseObject({ name: z.string(), shape: z.array(z.int()), dtype: z.string() })),
    }),
  ),
});

/** The index of a sharded safetensors model, which maps each weight to its file. */
const shardIndex = z.object({ weight_map: z.record(z.string(), z.string()) });

const safetensorsEntry = z.object({
  dtype: z.string(),
  shape: z.array(z.int().min(0)),
  data_offsets: z.tuple([z.int().min(0), z.int().min(0)]),
});

/**
 * Reads all float weights from a model.json, a safetensors file or a model.safetensors.index.json. Generated layer
 * names, which differ between processes, are replaced by Hayate's names such as `dense2/kernel`.
 * @param source a URL, or a path relative to `directory`
 * @throws ProgramError if the source cannot be read or parsed
 */
export async function readWeights(source: string, directory: string): Promise<StateTensor[]> {
  const url = /^(https?|file):/.test(source) ? new URL(source) : pathToFileURL(path.resolve(directory, source));
  try {
    const bytes = await contentOf(url);
    if (!url.pathname.endsWith('.json')) return withoutSlots(parseSafetensors(bytes));
    const json = JSON.parse(bytes.toString('utf8'));
    const split = shardIndex.safeParse(json).data;
    return split === undefined ? await readLayersModel(url, json) : await readShards(url, split.weight_map);
  } catch (cause) {
    const why = cause instanceof z.ZodError ? 'it is neither a model.json nor a safetensors file' : messageOf(cause);
    throw new ProgramError('badWeights', `initialWeights cannot be read from ${url.href}: ${why}`, { cause });
  }
}

async function contentOf(url: URL): Promise<Buffer> {
  if (url.protocol === 'file:') {
    // Node's readFile rejects files above 2 GiB.
    const read: ReadableFile['read'] = (offset, target) => defaultStorage.read(fileURLToPath(url), offset, target);
    return await readBytes({ bytes: (await stat(url)).size, read });
  }
  const response = await fetch(url);
  if (!response.ok) throw new Error(`the server responded with ${response.status} ${response.statusText}`);
  return Buffer.from(await response.arrayBuffer());
}

/** Reads a sharded model. Shard paths are relative to the index. */
async function readShards(url: URL, files: Readonly<Record<string, string>>): Promise<StateTensor[]> {
  const found: StateTensor[] = [];
  for (const file of new Set(Object.values(files)))
    found.push(...parseSafetensors(await contentOf(new URL(file, url))));
  return found;
}

async function readLayersModel(url: URL, json: unknown): Promise<StateTensor[]> {
  const { modelTopology, weightsManifest } = modelJson.parse(json);
  // TensorFlow.js also decodes quantized weights. It is imported lazily because loading it takes a second.
  const { tf } = await import('../engine/tf.ts');
  await import('../engine/tfjs/cpu.ts');
  await tf.setBackend('cpu');
  const found: StateTensor[] = [];
  for (const { paths, weights } of weightsManifest) {
    const chunks = await Promise.all(paths.map((file) => contentOf(new URL(file, url))));
    const data = new Uint8Array(Buffer.concat(chunks)).buffer;
    const tensors = tf.io.decodeWeights(data, weights as never);
    for (const [name, tensor] of Object.entries(tensors)) {
      if (tensor.dtype !== 'float32') continue;
      found.push({ name, shape: tensor.shape, data: tensor.dataSync() as Float32Array });
      tensor.dispose();
    }
  }
  const names = canonicalWeightNames(
    modelTopology,
    found.map(({ name }) => name),
  );
  return found.map((tensor, at) => ({ ...tensor, name: names[at] as string }));
}

function parseSafetensors(bytes: Buffer): StateTensor[] {
  const headerEnd = bytes.length < 8 ? Infinity : 8 + Number(bytes.readBigUInt64LE(0));
  if (headerEnd > bytes.length) {
    const advice =
      'export a PyTorch model with safetensors.torch.save_file, or a Keras model with tensorflowjs_converter';
    throw new Error(`it is truncated or not a safetensors file; ${advice}`);
  }
  const { __metadata__: _, ...entries } = JSON.parse(bytes.toString('utf8', 8, headerEnd));
  return Object.entries(entries).flatMap(([name, entry]): StateTensor[] => {
    const { dtype, shape, data_offsets: offsets } = safetensorsEntry.parse(entry);
    const data = floatsOf(dtype, bytes.subarray(headerEnd + offsets[0], headerEnd + offsets[1]));
    return data === undefined ? [] : [{ name, shape, data }];
  });
}

/** Omits the optimizer slots of a Hayate checkpoint, which are named `<weight>/<slot>`. */
function withoutSlots(tensors: readonly StateTensor[]): StateTensor[] {
  const names = new Set(tensors.map(({ name }) => name));
  return tensors.filter(({ name }) => !names.has(name.slice(0, Math.max(0, name.lastIndexOf('/')))));
}

/** Converts to float32. Returns undefined for unsupported dtypes, such as integers. */
function floatsOf(dtype: string, bytes: Buffer): Float32Array | undefined {
  // Copy, because the data may not be aligned for a typed array.
  const { buffer } = new Uint8Array(bytes);
  switch (dtype) {
    case 'F32':
      return new Float32Array(buffer);
    case 'F64':
      return new Float32Array(new Float64Array(buffer));
    case 'F16':
      return new Float32Array(new Float16Array(buffer));
    case 'BF16':
      return new Float32Array(new Uint32Array(new Uint16Array(buffer)).map((word) => word << 16).buffer);
    default:
      return undefined;
  }
}

function messageOf(error: unknown): string {
  const { message, cause } = error as Error;
  return cause instanceof Error ? `${message}, ${cause.message}` : (message ?? String(error));
}
