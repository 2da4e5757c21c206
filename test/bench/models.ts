import { fileURLToPath } from 'node:url';
import { isObject } from '@hayate/crds/object-meta.ts';
import { loadProgram, type ProgramSource } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { integerOption } from './document.ts';

/** Command-line options for the model, for node:util's parseArgs. */
export const modelOptions = {
  /** A name from {@link models}, or the path of a program. */
  model: { type: 'string' },
  batch: { type: 'string' },
  /** `training.parameters` as JSON. */
  parameters: { type: 'string' },
  'image-size': { type: 'string' },
  width: { type: 'string' },
} as const;

type ModelValues = { [K in keyof typeof modelOptions]?: string | undefined };

/** A benchmark model. */
export interface Model {
  name: string;
  source: ProgramSource;
  /** Default batch size. */
  batch: number;
  /** The model has a fixed size, and trains quickly on a CPU. */
  isSmall?: boolean;
}

const moduleAt = (url: URL) => ({ module: fileURLToPath(url) });

const models: readonly Model[] = [
  { name: 'mnist', source: { builtin: 'mnist' }, batch: 64, isSmall: true },
  { name: 'vgg', source: moduleAt(new URL('./programs/vgg.ts', import.meta.url)), batch: 16, isSmall: true },
  { name: 'alexnet', source: moduleAt(new URL('./programs/alexnet.ts', import.meta.url)), batch: 128 },
  { name: 'vgg16', source: moduleAt(new URL('./programs/vgg16.ts', import.meta.url)), batch: 64 },
  { name: 'resnet50', source: { builtin: 'resnet50' }, batch: 64 },
  { name: 'mobilenet-v2', source: moduleAt(new URL('./programs/mobilenet-v2.ts', import.meta.url)), batch: 64 },
  { name: 'gpt2', source: { builtin: 'gpt2' }, batch: 8 },
  { name: 'vit', source: moduleAt(new URL('./programs/vit.ts', import.meta.url)), batch: 64 },
  { name: 'llama', source: moduleAt(new URL('./programs/llama.ts', import.meta.url)), batch: 1 },
  { name: 'llama-lora', source: moduleAt(new URL('./programs/llama-lora.ts', import.meta.url)), batch: 1 },
  { name: 'qwen3', source: moduleAt(new URL('./programs/qwen3.ts', import.meta.url)), batch: 1 },
  { name: 'lstm', source: moduleAt(new URL('./programs/lstm.ts', import.meta.url)), batch: 64 },
];

/** Parses --model. Throws RangeError if it is neither a known name nor the path of a module. */
export function modelNamed(name = ''): Model {
  if (/\.m?[jt]s$/.test(name)) return { name, source: { module: name }, batch: 64 };
  const model = models.find((each) => each.name === name);
  if (model !== undefined) return model;
  const known = models.map((each) => each.name).join(', ');
  throw new RangeError(`${`--model ${name}`.trim()}: expected one of ${known}, or the path of a program`);
}

/** The model that the options select, or all small models by default. */
export function chosenModels({ model }: ModelValues): Model[] {
  return model === undefined ? models.filter(({ isSmall }) => isSmall) : [modelNamed(model)];
}

/** Parses --parameters. Throws RangeError unless it is a JSON object. */
export function parametersOption(text = '{}'): Readonly<Record<string, unknown>> {
  try {
    const parsed: unknown = JSON.parse(text);
    if (isObject(parsed)) return parsed;
  } catch {
    // Reported below.
  }
  throw new RangeError(`--parameters ${text}: expected a JSON object such as '{"layers": 2}'`);
}

/** Resolves the program, parameters, batch size and seed. Throws RangeError if any of them is invalid. */
export async function trainingOf({ name, source, batch, isSmall }: Model, values: ModelValues) {
  const { 'image-size': size, width } = values;
  if (isSmall && (size ?? width) !== undefined)
    throw new RangeError(`--image-size and --width do not apply to ${name}, which has a fixed input size`);
  const rawParameters = {
    ...parametersOption(values.parameters),
    ...(size !== undefined && { imageSize: integerOption('image-size', size, 1, 1 << 16) }),
    ...(width !== undefined && { width: Number(width) }),
  };
  const batchSize = values.batch === undefined ? batch : integerOption('batch', values.batch, 1, 65_536);
  try {
    const program = await loadProgram(source, process.cwd());
    return { program, rawParameters, parameters: parseParameters(program, rawParameters), batchSize, seed };
  } catch (error) {
    throw new RangeError(`${name}: ${(error as Error).message}`, { cause: error });
  }
}

const seed = 42;

/**
 * Highest peak memory attempted on the WASM engine. WASM memory is limited to 4 GiB, and weight copies and
 * fragmentation use part of it.
 */
export const maxWasmBytes = 3 * 2 ** 30;
