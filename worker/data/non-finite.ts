import { asProgramError } from '../errors/program-error.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { Dataset } from '../program/define.ts';
import { type FeedSpec, readInOrder } from './batch.ts';
import { originalIndices } from './random-split.ts';
import { perSample } from './rows.ts';
import { type DataPart, isMapStyle } from './samples.ts';

/** The time limit for scanning a dataset, which may be remote or endless. Arrays in memory are scanned in full. */
const maxReadMs = 2000;

/**
 * Finds the first NaN or infinity in a dataset. Returns a message with the zero-based index of the affected sample and
 * the name of the affected tensor, such as `x`.
 * @param clock returns the time in milliseconds
 */
export async function findNonFinite(
  part: DataPart,
  dataset: Dataset,
  specs: readonly FeedSpec[],
  clock: () => number,
): Promise<string | undefined> {
  const deadline = clock() + maxReadMs;
  const indices = isMapStyle(dataset) && 'getItem' in dataset ? originalIndices.get(dataset.getItem) : undefined;
  let first = 0;
  try {
    for await (const batch of readInOrder(part, dataset)) {
      for (const spec of specs) {
        const values = batch && dataOf(batch, spec);
        if (!(values instanceof Float32Array)) continue;
        const at = values.findIndex((value) => !Number.isFinite(value));
        if (at < 0) continue;
        const size = perSample(spec);
        const sample = first + Math.floor(at / size);
        const where = indices ? `sample ${indices[sample]} (before randomSplit)` : `sample ${sample}`;
        const name = spec.name === spec.part ? spec.part : `${spec.part}.${spec.name}`;
        return `${where} of ${part} has ${values[at]} in ${name}${size > 1 ? `[${at % size}]` : ''}`;
      }
      first += batch === undefined ? 1 : (dataOf(batch, specs[0]!)?.length ?? 0) / perSample(specs[0]!);
      if (clock() > deadline) break;
    }
  } catch (error) {
    throw asProgramError(part, error);
  }
  return undefined;
}
