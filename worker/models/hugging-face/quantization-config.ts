import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { textConfig } from './multimodal.ts';

type Json = Readonly<Record<string, unknown>>;

/** The size of a block of weights that share one scale. Infinity means all rows or all columns. */
export type BlockShape = readonly [rows: number, columns: number];

const wholeMatrix: BlockShape = [Infinity, Infinity];
const blockShape = z.tuple([z.int().min(1), z.int().min(1)]);

const fp8 = z
  .object({
    quant_method: z.literal('fp8'),
    weight_block_size: blockShape.nullish(),
    expert_dtype: z.literal('fp8').nullish(),
  })
  .transform(({ weight_block_size: block }): BlockShape[] => {
    // Without `weight_block_size`, allow both the default of transformers (128 × 128) and AutoFP8's per-matrix scales.
    if (block === undefined) return [[128, 128], wholeMatrix];
    return [block ?? wholeMatrix];
  });

const fp8Weights = { type: z.literal('float'), num_bits: z.literal(8), symmetric: z.literal(true).optional() };
const compressedWeights = z.union([
  z.object({ ...fp8Weights, strategy: z.literal('tensor') }).transform(() => wholeMatrix),
  z.object({ ...fp8Weights, strategy: z.literal('channel') }).transform((): BlockShape => [1, Infinity]),
  z
    .object({ ...fp8Weights, strategy: z.literal('block'), block_structure: blockShape })
    .transform(({ block_structure }) => block_structure),
]);

const compressedTensors = z
  .object({
    quant_method: z.literal('compressed-tensors'),
    format: z.enum(['float-quantized', 'naive-quantized', 'mixed-precision']),
    config_groups: z.record(z.string(), z.object({ weights: compressedWeights.nullish() })),
    // Reject any `transform_config`. It means that the weights are rotated, and Hayate cannot rotate the activations.
    transform_config: z.strictObject({}).nullish(),
  })
  .transform(({ config_groups }) => Object.values(config_groups).flatMap(({ weights }) => (weights ? [weights] : [])));

const mxfp4 = z.object({ quant_method: z.literal('mxfp4') }).transform((): BlockShape[] => []);

const readableFormats = z.union([fp8, compressedTensors, mxfp4]);

const quantizationOf = (config: Json) => config['quantization_config'] ?? textConfig(config)['quantization_config'];

/** Whether config.json declares a quantization format that Hayate can read: FP8 or MXFP4. */
export const isQuantized = (config: Json) => readableFormats.safeParse(quantizationOf(config)).success;

export const fp8BlocksOf = (config: Json): BlockShape[] => readableFormats.safeParse(quantizationOf(config)).data ?? [];

export function withoutQuantization(given: Json): Json {
  const { quantization_config: _, ...config } = given;
  const text = config['text_config'];
  return isObject(text) ? { ...config, text_config: withoutQuantization(text) } : config;
}

/**
 * If a model is quantized in a format that Hayate cannot read, returns the name of the format.
 * @param files the model's file names, which reveal formats that config.json does not declare
 */
export function unreadableFormat(config: Json, files: readonly string[] = []): string | undefined {
  const quantization = quantizationOf(config) ?? undefined;
  if (quantization === undefined) {
    if (files.includes('hf_quant_config.json')) return 'ModelOpt';
    const hasFile = (extension: string) => files.some((file) => file.endsWith(extension));
    return hasFile('.gguf') && !hasFile('.safetensors') ? 'GGUF' : undefined;
  }
  if (isQuantized(config)) return undefined;
  const settings = isObject(quantization) ? quantization : {};
  const method = settings['quant_method'] ?? ('quantization' in config ? 'MLX' : 'an unnamed method');
  const details = formatSettings
    .filter((key) => settings[key])
    .map((key) => `${key}: ${JSON.stringify(settings[key])}`);
  return `${typeof method === 'string' ? method : JSON.stringify(method)}${details.length > 0 ? ` (${details.join(', ')})` : ''}`.slice(
    0,
    200,
  );
}

/** The settings that an error message shows to tell the variants of a quantization method apart. */
const formatSettings = 'format quant_algo bits load_in_4bit load_in_8bit expert_dtype weight_block_size'.split(' ');

/**
 * Returns the error message for an unsupported quantization format. The message suggests using the unquantized model.
 * @param card the model's README.md, whose metadata may name the unquantized model
 */
export function unreadableFormatProblem(format: string, config: Json, card = ''): string {
  const metadata = /^---\r?\n([^]*?)\n---/.exec(card)?.[1] ?? '';
  const ofCard = /^base_model:[\s\-["']*([\w.-]+\/[\w.-]+)/m.exec(metadata)?.[1];
  const ofConfig = /^\w[\w.-]*\/[\w.-]+$/.exec(String(config['_name_or_path']))?.[0];
  const original = ofCard ?? ofConfig;
  const readable = 'the quant_method fp8 or mxfp4, or compressed-tensors with FP8 weights';
  const problem = `its weights are quantized with ${format}, and only files with ${readable} can be read`;
  const advice = `use the original model${original === undefined ? '' : `, ${original}`}`;
  return `${problem}; ${advice}, and for QLoRA set lora and quantization: nf4`;
}
