import { readFile } from 'node:fs/promises';
import { io } from '@tensorflow/tfjs-core';
import * as layers from '@tensorflow/tfjs-layers';

/** `tf.loadLayersModel` with support for `file:` URLs, as in tfjs-node. */
export const loadLayersModel: typeof layers.loadLayersModel = (source, options) => {
  const isFile = typeof source === 'string' && !/^https?:/.test(source);
  return layers.loadLayersModel(isFile ? { load: () => load(source) } : source, options);
};

async function load(name: string): Promise<io.ModelArtifacts> {
  if (!name.startsWith('file:///')) {
    const advice = `write new URL('${name.replace(/^file:\/\//, '')}', import.meta.url).href`;
    throw new TypeError(`${name} is not an absolute model URL; ${advice}`);
  }
  const url = new URL(name);
  const model = JSON.parse(await readFile(url, 'utf8')) as io.ModelJSON;
  const { keras_version: version } = model.modelTopology as { keras_version?: string };
  if (version?.startsWith('3.') === true) {
    const advice = 'define the layers in model with the same names, and load the weights with initialWeights';
    throw new TypeError(`Keras ${version} saved ${name} in a format that TensorFlow.js cannot read; ${advice}`);
  }
  return io.getModelArtifactsForJSON(model, async (groups) => {
    const parts = await Promise.all(groups.flatMap(({ paths }) => paths).map((path) => readFile(new URL(path, url))));
    return [groups.flatMap(({ weights }) => weights), new Uint8Array(Buffer.concat(parts)).buffer];
  });
}
