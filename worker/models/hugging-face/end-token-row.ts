import { hash } from 'node:crypto';
import { HubCache } from '../../io/hub/cache.ts';
import { readConfined } from '../../io/local-files.ts';
import type { ModelLocation } from '../../program/pretrained.ts';
import { type ModelTensor, readTensor } from '../files/source-tensor.ts';
import { openModelFiles } from './model-source.ts';
import { hasWeights, openOutputHead } from './weight-files.ts';

/*
 * Pretraining never shows the model some of its added tokens. Their rows of the output head all get the same updates,
 * and end up nearly parallel. If the token that ends an answer is one of them, no adapter can make the model prefer it
 * to the others. So causal-lm trains that row too.
 */

/**
 * A row counts as untrained from this cosine with the row of another added token. The largest cosine of `<|im_end|>` is
 * 0.9999 in SmolLM2-135M, and 0.991 in its Instruct model, which has learned the token.
 */
const minUntrainedCosine = 0.999;

/** The rows of consecutive tokens are read together, since each read may be a request to the Hub. */
const maxRowsPerRead = 256;

/**
 * Whether a new adapter must train the row of the end token. Throws ProgramError or DataUnavailableError.
 * @param addedIds the ids of the tokenizer's added tokens
 */
export async function needsTraining(
  model: ModelLocation,
  endId: number,
  addedIds: readonly number[],
): Promise<boolean> {
  const cache = model.commit === undefined ? undefined : new HubCache(model.name, process.env);
  const note = `${model.commit}.end-token-${hash('sha256', JSON.stringify([endId, addedIds])).slice(0, 16)}`;
  const notePath = cache?.findNote(note);
  if (notePath !== undefined) return String(readConfined(notePath, 16)) === 'true';

  const repository = await openModelFiles(model.name, model.commit);
  // Only a dry run gets here without the weights.
  if (!hasWeights(repository, 'model')) return false;
  const head = await openOutputHead(repository);
  const isUntrained = head !== undefined && (await hasUntrainedRow(head, endId, addedIds));
  await cache?.addNote(note, String(isUntrained));
  return isUntrained;
}

/** Whether the row `id` of `head` is zero, or nearly parallel to one of the rows `addedIds`. Reads no other row. */
export async function hasUntrainedRow(head: ModelTensor, id: number, addedIds: readonly number[]): Promise<boolean> {
  const [rowCount = 0, width = 0] = head.shape;
  if (id >= rowCount) return false;
  const readRows = async (first: number, count: number) => {
    const values = new Float32Array(count * width);
    await readTensor(head, values, first * width);
    return Array.from({ length: count }, (_, at) => values.subarray(at * width, (at + 1) * width));
  };
  const [own] = (await readRows(id, 1)) as [Float32Array];
  const ownSquare = dot(own, own);
  if (ownSquare === 0) return true;
  const isParallel = (row: Float32Array) => dot(own, row) / Math.sqrt(ownSquare * dot(row, row)) >= minUntrainedCosine;
  for (const { first, count } of consecutiveRuns(addedIds.filter((other) => other !== id && other < rowCount)))
    if ((await readRows(first, count)).some(isParallel)) return true;
  return false;
}

const dot = (a: Float32Array, b: Float32Array) => a.reduce((sum, value, at) => sum + value * b[at]!, 0);

function consecutiveRuns(ids: readonly number[]): { first: number; count: number }[] {
  const runs: { first: number; count: number }[] = [];
  for (const id of ids.toSorted((a, b) => a - b)) {
    const last = runs.at(-1);
    if (last !== undefined && id === last.first + last.count && last.count < maxRowsPerRead) last.count += 1;
    else runs.push({ first: id, count: 1 });
  }
  return runs;
}
