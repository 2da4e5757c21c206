import { open } from 'node:fs/promises';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { z } from 'zod';
import { readBytes } from '../checkpoint/file.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import { namesInTraining } from '../graph/weight-names.ts';
import { ProgramError } from '../program/program-error.ts';

/** A model.json of TensorFlow.js's layers format, as far as its weights go. */
const modelJson = z.object({
  modelTopology: z.unknown(),
  weightsManifest: z.array(
    z.object({
      paths: z.array(z.string()),
      weights: z.array(z.looseObject({ name: z.string(), shape: z.array(z.int()), dtype: z.string() })),
    }),
  ),
});

/** The index of a model that PyTorch has split: which file each weight is in. */
const splitModel = z.object({ weight_map: z.record(z.string(), z.string()) });

const safetensorsEntry = z.object({
  dtype: z.string(),
  shape: z.array(z.int().min(0)),
  data_offsets: z.tuple([z.int().min(0), z.int().min(0)]),
});

/**
 * All float weights of a model.json, a safetensors file, or a model.safetensors.index.json with the files that it names. Layers without a
 * name of their own get Hayate's names, as in `dense2/kernel`, since TensorFlow.js numbers them differently in each process.
 * @param source URL, or a path that counts from `directory`
 * @throws ProgramError that says what is wrong
 */
export async function readWeights(source: string, directory: string): Promise<StateTensor[]> {
  const url = /^(https?|file):/.test(source) ? new URL(source) : pathToFileURL(path.resolve(directory, source));
  try {
    const bytes = await contentOf(url);
    if (!url.pathname.endsWith('.json')) return withoutSlots(ofSafetensors(bytes));
    const json = JSON.parse(bytes.toString('utf8'));
    const split = splitModel.safeParse(json).data;
    return split === undefined ? await ofLayersModel(url, json) : await ofFiles(url, split.weight_map);
  } catch (cause) {
    const why = cause instanceof z.ZodError ? 'it is neither a model.json nor a safetensors file' : messageOf(cause);
    throw new ProgramError('badWeights', `initialWeights cannot be read from ${url.href}: ${why}`, { cause });
  }
}

async function contentOf(url: URL): Promise<Buffer> {
  if (url.protocol === 'file:') {
    // Node's readFile refuses files above 2 GiB.
    const file = await open(url);
    try {
      return await readBytes(file, 0, (await file.stat()).size);
    } finally {
      await file.close();
    }
  }
  const answer = await fetch(url);
  if (!answer.ok) throw new Error(`the server answers ${answer.status} ${answer.statusText}`);
  return Buffer.from(await answer.arrayBuffer());
}

/** The weights of a split model. The files lie beside the index. */
async function ofFiles(url: URL, files: Readonly<Record<string, string>>): Promise<StateTensor[]> {
  const found: StateTensor[] = [];
  for (const file of new Set(Object.values(files))) found.push(...ofSafetensors(await contentOf(new URL(file, url))));
  return found;
}

async function ofLayersModel(url: URL, json: unknown): Promise<StateTensor[]> {
  const { modelTopology, weightsManifest } = modelJson.parse(json);
  // TensorFlow.js decodes quantized weights too. It is loaded only here, since that takes a second.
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
  const names = namesInTraining(
    modelTopology,
    found.map(({ name }) => name),
  );
  return found.map((tensor, at) => ({ ...tensor, name: names[at] as string }));
}

function ofSafetensors(bytes: Buffer): StateTensor[] {
  const headerEnd = bytes.length < 8 ? Infinity : 8 + Number(bytes.readBigUInt64LE(0));
  if (headerEnd > bytes.length) {
    const advice =
      'for a model of PyTorch, safetensors.torch.save_file writes one; for one of Keras, tensorflowjs_converter makes a model.json';
    throw new Error(`it is no safetensors file, or only a part of one; ${advice}`);
  }
  const { __metadata__: _, ...entries } = JSON.parse(bytes.toString('utf8', 8, headerEnd));
  return Object.entries(entries).flatMap(([name, entry]): StateTensor[] => {
    const { dtype, shape, data_offsets: offsets } = safetensorsEntry.parse(entry);
    const data = floatsOf(dtype, bytes.subarray(headerEnd + offsets[0], headerEnd + offsets[1]));
    return data === undefined ? [] : [{ name, shape, data }];
  });
}

/** Leaves out the optimizer's tensors in a checkpoint of Hayate, which are named `<weight>/<slot>`. */
function withoutSlots(tensors: readonly StateTensor[]): StateTensor[] {
  const names = new Set(tensors.map(({ name }) => name));
  return tensors.filter(({ name }) => !names.has(name.slice(0, Math.max(0, name.lastIndexOf('/')))));
}

/** Converts to float32; undefined for types that weights do not have. */
function floatsOf(dtype: string, bytes: Buffer): Float32Array | undefined {
  // A copy, since numbers in the file need not lie where typed arrays may begin.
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
