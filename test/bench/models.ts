import { fileURLToPath } from 'node:url';
import type { TrainingProgram } from '../../worker/program/define.ts';
import type { ProgramSource } from '../../worker/program/load.ts';
import { type BuiltinName, loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { wholeNumber } from './document.ts';
import vgg from './programs/vgg.ts';

/** Command-line options for the model, for node:util's parseArgs. */
export const modelOptions = {
  model: { type: 'string' },
  batch: { type: 'string' },
  'image-size': { type: 'string' },
  width: { type: 'string' },
} as const;

type ModelValues = { [K in keyof typeof modelOptions]?: string | undefined };

/** A model that can be measured. */
export interface Model {
  name: string;
  /** Its program. Absent if it comes with Hayate. */
  program?: TrainingProgram;
  /** Path of that program, for workers. */
  module?: string;
  /** Default batch size. */
  batch: number;
  /** Whether it takes --image-size and --width. */
  isSized: boolean;
}

export const models: readonly Model[] = [
  { name: 'mnist', batch: 64, isSized: false },
  {
    name: 'vgg',
    program: vgg,
    module: fileURLToPath(new URL('./programs/vgg.ts', import.meta.url)),
    batch: 16,
    isSized: false,
  },
  { name: 'alexnet', batch: 128, isSized: true },
  { name: 'vgg16', batch: 64, isSized: true },
  { name: 'resnet50', batch: 64, isSized: true },
];

/**
 * The models that the options choose, by default all small ones. Throws RangeError if the options do not fit a model.
 */
export function chosenModels(values: ModelValues): Model[] {
  const { model: name, 'image-size': size, width } = values;
  const chosen = models.filter((model) => (name === undefined ? !model.isSized : model.name === name));
  if (chosen.length === 0) {
    throw new RangeError(`--model ${name}: one of ${models.map((model) => model.name).join(', ')} is needed`);
  }
  for (const { name, isSized } of chosen) {
    if (!isSized && (size ?? width) !== undefined) {
      throw new RangeError(`--image-size and --width are not for ${name}, whose images have one size`);
    }
  }
  return chosen;
}

/** Everything that a training of `model` is built from. Throws RangeError for sizes that the model does not take. */
export async function trainingOf({ name, program: own, batch: usual }: Model, values: ModelValues) {
  const program = own ?? (await loadBuiltin(name as BuiltinName));
  const { 'image-size': size, width } = values;
  const given = {
    ...(size !== undefined && { imageSize: wholeNumber('image-size', size, 1, 1 << 16) }),
    ...(width !== undefined && { width: Number(width) }),
  };
  const batchSize = values.batch === undefined ? usual : wholeNumber('batch', values.batch, 1, 4096);
  try {
    return { program, parameters: parseParameters(program, given), batchSize, seed };
  } catch (error) {
    throw new RangeError(`${name}: ${(error as Error).message}`, { cause: error });
  }
}

/** Names the program of `model` to a worker, which loads it itself. */
export function sourceOf({ name, module }: Model): ProgramSource {
  return module === undefined ? { builtin: name as BuiltinName } : { module };
}

const seed = 42;

/**
 * Largest step that is tried on the WASM engine, in bytes. Its memory ends at 4 GiB, of which copies of weights and
 * gaps between buffers take a part.
 */
export const maxWasmBytes = 3 * 2 ** 30;
