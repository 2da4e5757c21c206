import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { io } from '@tensorflow/tfjs-core';
import * as layers from '@tensorflow/tfjs-layers';
import { httpGet, nameOf, readAtMost } from '../../io/http.ts';
import { parseBoundedJson } from '../../io/json.ts';
import { checkRelative, readConfined } from '../../io/local-files.ts';

const maxManifestBytes = 32 << 20;
/** The limit for all weights together, because TensorFlow.js holds them in one buffer. */
const maxWeightsBytes = 2 ** 31 - 1;
const downloadTimeoutMs = 30 * 60_000;

/** `tf.loadLayersModel` with support for `file:` URLs, as in tfjs-node. */
export const loadLayersModel: typeof layers.loadLayersModel = (source, options) => {
  const isPlain =
    options?.fetchFunc === undefined &&
    options?.weightPathPrefix === undefined &&
    options?.weightUrlConverter === undefined;
  if (typeof source !== 'string' || (/^https?:/.test(source) && !isPlain))
    return layers.loadLayersModel(source, options);
  return layers.loadLayersModel({ load: () => load(source, options?.requestInit) }, options);
};

/** Returns a function that reads a weight file by name. Without a name, the function reads the model.json at `url`. */
function readerOf(url: URL, init: RequestInit | undefined) {
  return async (name: string | undefined, maxBytes: number): Promise<Buffer> => {
    if (name !== undefined) checkRelative(name);
    if (url.protocol === 'file:') {
      const folder = dirname(fileURLToPath(url));
      return readConfined(name === undefined ? fileURLToPath(url) : join(folder, name), maxBytes, folder);
    }
    // As in TensorFlow.js, the URL of a weight file inherits the query string from the URL of model.json.
    const file = name === undefined ? url : new URL(name + url.search, url);
    const abort = new AbortController();
    const signal = AbortSignal.any([abort.signal, AbortSignal.timeout(downloadTimeoutMs)]);
    try {
      const { status, body } = await httpGet(file, Object.fromEntries(new Headers(init?.headers)), signal);
      if (status >= 300) throw new Error(`cannot read ${nameOf(file)}: HTTP ${status}`);
      return await readAtMost(body, maxBytes);
    } finally {
      abort.abort();
    }
  };
}

const elementBytes: Readonly<Record<string, number>> = { uint8: 1, bool: 1, uint16: 2, float16: 2, complex64: 8 };

function declaredBytes(weights: readonly io.WeightsManifestEntry[]): number {
  const sizes = weights.map(({ shape, dtype, quantization }) =>
    shape.reduce((product, extent) => product * extent, elementBytes[quantization?.dtype ?? dtype] ?? 4),
  );
  return sizes.every((size) => size >= 0) ? sizes.reduce((sum, size) => sum + size, 0) : Number.NaN;
}

async function load(name: string, init: RequestInit | undefined): Promise<io.ModelArtifacts> {
  if (!/^(file:\/|https?:)\/\//.test(name)) {
    const advice = `write new URL('${name.replace(/^file:\/\//, '')}', import.meta.url).href`;
    throw new TypeError(`${name} is not an absolute model URL; ${advice}`);
  }
  const read = readerOf(new URL(name), init);
  const model = parseBoundedJson((await read(undefined, maxManifestBytes)).toString()) as io.ModelJSON;
  const { keras_version: version } = model.modelTopology as { keras_version?: string };
  if (version?.startsWith('3.') === true) {
    const advice = 'define the layers in model with the same names, and load the weights with initialWeights';
    throw new TypeError(`Keras ${version} saved ${name} in a format that TensorFlow.js cannot read; ${advice}`);
  }
  return io.getModelArtifactsForJSON(model, async (groups) => {
    const weights = groups.flatMap((group) => group.weights);
    let remaining = declaredBytes(weights);
    if (!(remaining <= maxWeightsBytes))
      throw new RangeError(`${name} declares more than 2 GiB of weights; load them with initialWeights`);
    const parts: Buffer[] = [];
    for (const path of groups.flatMap(({ paths }) => paths)) {
      const part = await read(path, remaining);
      parts.push(part);
      remaining -= part.length;
    }
    if (remaining > 0) throw new RangeError(`the weights of ${name} are truncated`);
    return [weights, new Uint8Array(Buffer.concat(parts)).buffer];
  });
}
