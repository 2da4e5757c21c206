import { allTensors, type StateLayout, withoutSlots } from '../../checkpoint/state-buffer.ts';
import { areFinite } from '../../engine/host-kernels.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { formatBytes } from '../../format.ts';
import { referenceName } from '../../graph/weight-names.ts';
import {
  type ModelLocation,
  type PretrainedInfo,
  quantizedMatrices,
  type WeightMapping,
} from '../../program/pretrained.ts';
import { listNames, type WeightMatch } from '../files/initial-weights.ts';
import { NonFiniteWeightError } from '../files/read-weights.ts';
import type { FileTensor, SourceTensor } from '../files/source-tensor.ts';
import { modelError } from './config.ts';
import { type ModelTensors, matchTensors, type TensorMatch } from './match-tensors.ts';
import { openModelFiles } from './model-source.ts';
import { isQuantized } from './quantization-config.ts';
import { hasWeights, haveEqualValues, listWeights, openStateDict, type WeightsKind } from './weight-files.ts';

const isPretrained = (role: WeightMapping['role']) => role === 'backbone' || role === 'saved';

/** {@link checkDeclaredSize} accepts any model up to this size, because allocating such a model is harmless. */
const minCheckedParameters = 2 ** 24;

/**
 * Throws ProgramError if config.json declares more parameters than the weight files can hold. Without this check, a
 * wrong config.json could exhaust memory, because the weights are allocated before they are downloaded.
 */
export function checkDeclaredSize(
  { source, config, weights, weightsBytes = Infinity }: PretrainedInfo,
  layout: StateLayout,
): void {
  const backbone = new Set(
    weights.flatMap(({ name, role, tiedTo, isReference }) =>
      isPretrained(role) && !tiedTo && !isReference ? [name] : [],
    ),
  );
  const stored = allTensors(layout).filter(({ name }) => backbone.has(name));
  const parameters = stored.reduce((sum, { shape }) => sum + elementsOf(shape), 0);
  const maxParameters = isQuantized(config) ? 2 * weightsBytes : weightsBytes;
  if (source === undefined || parameters <= Math.max(maxParameters, minCheckedParameters)) return;
  const sizes = `it declares ${parameters} parameters, but the files have ${formatBytes(weightsBytes)}`;
  throw modelError(source.name, `config.json does not match the weights: ${sizes}; download the whole model again`);
}

/**
 * Opens a pretrained model's files, and matches the tensors in the files to the model's weights.
 * @throws ProgramError if a tensor matches no weight, or if a weight is missing. Only a classification head may be
 * missing. Reading a returned tensor also throws ProgramError if a value is not finite.
 */
export async function matchInitialWeights(info: PretrainedInfo, layout: StateLayout): Promise<WeightMatch> {
  const source = info.source!;
  const base = await openChecked(source, 'model');
  const adapter = source.adapter && (await openChecked(source.adapter, 'adapter'));
  const match = await withReferenceWeights(info, layout, base, matchOrRefuse(info, layout, { base, adapter }));
  await requireEqualTies(info, match, adapter);

  const carried = match.table.withFate('copied').filter((tensor) => adapter?.includes(tensor));
  const sources = sourcesOf(info, match);
  for (const tensor of carried) sources.set(tensor.name, tensor);
  const mapped = new Set([...match.weights.keys(), ...sources.keys()]);
  const addedByProgram = withoutSlots(allTensors(layout)).filter(({ name }) => !mapped.has(name));
  return {
    sources,
    matched: [...sources.keys()],
    ofBaseModel: [...match.weights].filter(([, { origin }]) => origin === 'base').map(([name]) => name),
    missing: [...addedByProgram.map(({ name }) => name), ...match.missing],
    missingFrozen: [],
    unused: [],
    notes: await notesOn(info, match, carried),
  };
}

/** If the reference model has another adapter than the trained model, or none, matches its own weights again. */
async function withReferenceWeights(
  info: PretrainedInfo,
  layout: StateLayout,
  base: readonly FileTensor[],
  match: TensorMatch,
): Promise<TensorMatch> {
  if (info.referenceAdapter === undefined) return match;
  const adapter =
    info.referenceAdapter === 'stored' ? await openChecked(info.source!.adapter!, 'reference') : undefined;
  const weights = new Map(match.weights);
  for (const [name, weight] of matchOrRefuse(info, layout, { base, adapter }).weights) {
    if (!weight.mapping.isReference) continue;
    // Both adapters have the same keys, so the loader would take their values for equal.
    const source = weight.source && { ...weight.source, storedAs: referenceName(String(weight.source.storedAs)) };
    weights.set(name, { ...weight, source });
  }
  return { ...match, weights };
}

/** Runs the checks of {@link matchInitialWeights} that need only the file headers, without downloading weights. */
export async function checkListedWeights(info: PretrainedInfo, layout: StateLayout): Promise<void> {
  const list = async ({ name, commit }: ModelLocation, kind: WeightsKind) => {
    const repository = await openModelFiles(name, commit);
    return hasWeights(repository, kind) ? (await listWeights(repository, kind))?.tensors : undefined;
  };
  const source = info.source!;
  const base = await list(source, 'model');
  const adapter = source.adapter && (await list(source.adapter, 'adapter'));
  const isListed = base !== undefined && (source.adapter === undefined || adapter !== undefined);
  if (isListed) matchOrRefuse(info, layout, { base, adapter });
}

/**
 * Finds the frozen weights of `layout` among the base model's tensors, for a checkpoint that omits these weights. Only
 * the base model is searched, because a checkpoint omits only weights that no LoRA adapter has changed.
 * @throws ProgramError if the base model lacks one of the weights
 */
export function matchBaseWeights(
  info: PretrainedInfo,
  layout: StateLayout,
  base: readonly FileTensor[],
): ReadonlyMap<string, SourceTensor> {
  const sources = sourcesOf(info, matchTensors(info, shapesOf(info, layout), { base }));
  const missing = allTensors(layout).flatMap(({ name }) => (sources.has(name) ? [] : [name]));
  if (missing.length === 0) return sources;
  throw modelError(info.source!.name, `it lacks the frozen weights ${listNames(missing)}`);
}

/** Returns each weight's shape by name. For a quantized matrix, this is the original shape, not the packed shape. */
function shapesOf(info: PretrainedInfo, layout: StateLayout): Map<string, readonly number[]> {
  const quantized = quantizedMatrices(info);
  return new Map(allTensors(layout).map(({ name, shape }) => [name, quantized.get(name)?.shape ?? shape]));
}

function sourcesOf(info: PretrainedInfo, { weights }: TensorMatch): Map<string, SourceTensor> {
  const quantized = quantizedMatrices(info);
  const sources = new Map<string, SourceTensor>();
  for (const [name, { source }] of weights)
    if (source !== undefined) sources.set(name, { ...source, quantizedAs: quantized.get(name) });
  return sources;
}

function matchOrRefuse(info: PretrainedInfo, layout: StateLayout, tensors: ModelTensors): TensorMatch {
  const { name, adapter } = info.source!;
  const match = matchTensors(info, shapesOf(info, layout), tensors);
  if (match.problems.adapter.length > 0) throw modelError(adapter!.name, ...match.problems.adapter);
  if (match.problems.base.length > 0) throw modelError(name, ...match.problems.base);
  return match;
}

async function requireEqualTies({ source }: PretrainedInfo, { table }: TensorMatch, adapter: FileTensor[] = []) {
  for (const { original, copy } of table.tiedPairs) {
    if (await haveEqualValues(original, copy)) continue;
    const problem = `config.json ties ${copy.name} to ${original.name}, but their values differ`;
    const name = adapter.includes(copy) ? source!.adapter!.name : source!.name;
    throw modelError(name, `${problem}; set config: { tie_word_embeddings: false }`);
  }
}

async function notesOn(info: PretrainedInfo, match: TensorMatch, carried: readonly FileTensor[]): Promise<string[]> {
  const { name, commit, adapter } = info.source!;
  const notes: string[] = [];
  if (match.unusedModules.length > 0)
    notes.push(`not loaded, since this model has no such layers: ${listNames(match.unusedModules)}`);
  if (match.copies.length > 0) {
    const ofAdapter = carried.length > 0 ? `, and ${carried.length} of the adapter` : '';
    notes.push(`not trained, but kept for the export: ${match.copies.length} tensors of the model${ofAdapter}`);
  }
  const isBaseOfOther = adapter !== undefined && adapter.name !== name;
  if (isBaseOfOther && hasWeights(await openModelFiles(name, commit), 'adapter'))
    notes.push(`the adapter of ${adapter.name} takes the place of the adapter in ${name}`);
  return notes;
}

/** An MoE router's selection bias may be -∞, which disables an expert. */
const mayBeMinusInfinity = /\.e_score_correction_bias$/;

/** Like `openStateDict`, but reading a NaN or infinite value throws a ProgramError that names the file and tensor. */
export async function openChecked(location: ModelLocation, kind: WeightsKind): Promise<FileTensor[]> {
  return (await openStateDict(location, kind)).map((tensor) => {
    const check = (values: Float32Array | Uint16Array) => {
      if (areFinite(values)) return;
      const isAllowed = (value: number) => value < Infinity && mayBeMinusInfinity.test(tensor.name);
      if (values.every(isAllowed)) return;
      const problem = `${tensor.name} in ${tensor.file} has a value that is NaN or infinite`;
      const advice = 'the training that wrote the file has probably diverged, so use an earlier checkpoint of it';
      throw new NonFiniteWeightError('badWeights', `${location.name}: ${problem}; ${advice}`);
    };
    const chunks: FileTensor['chunks'] = async function* (range) {
      for await (const values of tensor.chunks(range)) {
        check(values);
        yield values;
      }
    };
    const { readBfloat16 } = tensor.chunks;
    if (readBfloat16 !== undefined && !mayBeMinusInfinity.test(tensor.name))
      chunks.readBfloat16 = (target, first) => readBfloat16(target, first).then(() => check(target));
    return { ...tensor, chunks };
  });
}
