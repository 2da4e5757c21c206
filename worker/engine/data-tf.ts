import { fileURLToPath } from 'node:url';
import '@tensorflow/tfjs-backend-cpu';
import * as core from '@tensorflow/tfjs-core';
import * as data from '@tensorflow/tfjs-data';
import { chainOps } from './tfjs/chained-ops.ts';

chainOps();
// Suppresses TensorFlow.js's suggestion to install tfjs-node.
core.env().set('PROD', true);

// By default, `shuffle` is seeded from the clock, so each rank would shuffle differently. Take the seed from
// Math.random instead, which Hayate seeds identically on all ranks.
const shuffle = Reflect.get(data.Dataset.prototype, 'shuffle');
data.Dataset.prototype.shuffle = function (bufferSize, seed, reshuffleEachIteration) {
  return shuffle.call(this, bufferSize, seed || String(Math.random()), reshuffleEachIteration);
};

/** Wraps `tf.data.csv`, which does not decode escapes such as `%20` in file URLs. */
const csv: typeof data.csv = (source, settings) => {
  const address = source instanceof Request ? source.url : String(source);
  if (address.startsWith('file:///')) return data.csv(`file://${fileURLToPath(address)}`, settings);
  if (URL.canParse(address) && !address.startsWith('file:')) return data.csv(source, settings);
  const advice = `write new URL('${address.replace(/^file:\/\//, '')}', import.meta.url).href`;
  throw new TypeError(`${address} is not an absolute file URL; ${advice}`);
};

/** The `tf` passed to a program's `data` function: CPU ops and `tf.data`. */
export const dataTf: DataTf = { ...core, data: { ...data, csv } };
export type DataTf = typeof core & { readonly data: typeof data };
