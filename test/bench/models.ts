import { fileURLToPath } from 'node:url';
import type { TrainingProgram } from '../../worker/program/define.ts';
import type { ProgramSource } from '../../worker/program/load.ts';
import { type BuiltinName, loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { integerOption } from './document.ts';
import vgg from './programs/vgg.ts';

/** Command-line options for the model, for node:util's parseArgs. */
export const modelOptions = {
  model: { type: 'string' },
  batch: { type: 'string' },
  'image-size': { type: 'string' },
  width: { type: 'string' },
} as const;

type ModelValues = { [K in keyof typeof modelOptions]?: string | undefined };

/** A benchmark model. */
export interface Model {
  name: string;
  /** Absent for built-in programs. */
  program?: TrainingProgram;
  /** Path from which workers load `program`. */
  module?: string;
  /** Default batch size. */
  batch: number;
  /** Whether the model accepts --image-size and --width. */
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
 * Returns the model that the options select, or all small models by default. Throws RangeError if an option does not
 * apply to the model.
 */
export function chosenModels(values: ModelValues): Model[] {
  const { model: name, 'image-size': size, width } = values;
  const chosen = models.filter((model) => (name === undefined ? !model.isSized : model.name === name));
  if (chosen.length === 0) {
    throw new RangeError(`--model ${name}: expected one of ${models.map((model) => model.name).join(', ')}`);
  }
  for (const { name, isSized } of chosen) {
    if (!isSized && (size ?? width) !== undefined) {
      throw new RangeError(`--image-size and --width do not apply to ${name}, which has a fixed input size`);
    }
  }
  return chosen;
}

/** Resolves the program, parameters, batch size and seed. Throws RangeError for sizes the model does not support. */
export async function trainingOf({ name, program: custom, batch: defaults }: Model, values: ModelValues) {
  const program = custom ?? (await loadBuiltin(name as BuiltinName));
  const { 'image-size': size, width } = values;
  const given = {
    ...(size !== undefined && { imageSize: integerOption('image-size', size, 1, 1 << 16) }),
    ...(width !== undefined && { width: Number(width) }),
  };
  const batchSize = values.batch === undefined ? defaults : integerOption('batch', values.batch, 1, 4096);
  try {
    return { program, parameters: parseParameters(program, given), batchSize, seed };
  } catch (error) {
    throw new RangeError(`${name}: ${(error as Error).message}`, { cause: error });
  }
}

/** The source from which a worker loads the model's program. */
export function sourceOf({ name, module }: Model): ProgramSource {
  return module === undefined ? { builtin: name as BuiltinName } : { module };
}

const seed = 42;

/**
 * Highest peak memory attempted on the WASM engine. WASM memory is limited to 4 GiB, and weight copies and
 * fragmentation use part of it.
 */
export const maxWasmBytes = 3 * 2 ** 30;
