import { fileURLToPath } from 'node:url';
import { withOwnNumbers } from './seeded-random.ts';
import '@tensorflow/tfjs-backend-cpu';
import * as core from '@tensorflow/tfjs-core';
import * as data from '@tensorflow/tfjs-data';
import { derivedLineage, inspection, lineages } from './shuffled-cut.ts';
import { chainOps } from './tfjs/chained-ops.ts';

chainOps();
// Suppresses TensorFlow.js's suggestion to install tfjs-node.
core.env().set('PROD', true);

type Dataset = data.Dataset<core.TensorContainer>;
type Method = (this: Dataset, ...args: unknown[]) => Dataset;
const methods = data.Dataset.prototype as unknown as Record<string, Method>;

/** Makes each iteration of `dataset` a stage with its own random numbers. */
function asStage<Stage extends Dataset>(dataset: Stage): Stage {
  const iterate = dataset.iterator.bind(dataset);
  return Object.assign(dataset, { iterator: () => withOwnNumbers(iterate) });
}

for (const name of 'batch concatenate filter map mapAsync prefetch repeat shuffle skip take'.split(' ')) {
  const derive = methods[name]!;
  methods[name] = function (...args) {
    const derived = derive.apply(this, args);
    lineages.set(derived, derivedLineage(lineages.get(this) ?? {}, name, args));
    return asStage(derived);
  };
}

// By default, `shuffle` is seeded from the clock, so each rank would shuffle differently. Take the seed from
// Math.random instead, which Hayate seeds identically on all ranks.
const shuffle = methods['shuffle']!;
methods['shuffle'] = function (bufferSize, givenSeed, reshuffleEachIteration) {
  const shuffleAnew = shuffle.bind(this, bufferSize, givenSeed || String(Math.random()), reshuffleEachIteration);
  const shuffled = shuffleAnew();
  const iterate = shuffled.iterator.bind(shuffled);
  // TensorFlow.js gives each iteration another order in any case. Only the first iteration of a new dataset repeats.
  const repeats = () => reshuffleEachIteration === false || inspection.getStore();
  return Object.assign(shuffled, { iterator: () => (repeats() ? shuffleAnew().iterator() : iterate()) });
};

/** Copies the arrays of an element. `shuffle` and `batch` keep elements, and the program may refill its arrays. */
function copyOfElement(element: unknown, copyTensor = (tensor: core.Tensor) => tensor): unknown {
  const copy = (part: unknown) => copyOfElement(part, copyTensor);
  if (element instanceof core.Tensor) return copyTensor(element);
  if (ArrayBuffer.isView(element)) return Uint8Array.prototype.slice.call(element);
  if (Array.isArray(element)) return element.map(copy);
  if (element?.constructor !== Object) return element;
  return Object.fromEntries(Object.entries(element).map(([name, part]) => [name, copy(part)]));
}

const map = methods['map']!;
methods['map'] = function (transform) {
  return map.call(this, (element: unknown) => copyOfElement((transform as (element: unknown) => unknown)(element)));
};

const generator: typeof data.generator = <T extends core.TensorContainer>(
  open: Parameters<typeof data.generator<T>>[0],
) => {
  const dataset = data.generator(async function* () {
    const elements = await open();
    for (let next = await elements.next(); next.done !== true; next = await elements.next()) {
      // On the CPU, a tensor shares the array that it was made from.
      const copy = copyOfElement(next.value, (tensor) =>
        core.tensor(tensor.dataSync().slice(), tensor.shape, tensor.dtype),
      );
      core.dispose(next.value);
      yield copy as T;
    }
  });
  lineages.set(dataset, { isGenerated: true });
  return asStage(dataset);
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
export const dataTf: DataTf = { ...core, data: { ...data, csv, generator } };
export type DataTf = typeof core & { readonly data: typeof data };
