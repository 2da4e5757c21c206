import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import { ProgramError } from '../errors/program-error.ts';
import { formatInteger, quoted } from '../format.ts';
import type { Dataset, DatasetInfo } from '../program/define.ts';

/** A dataset's metadata is limited in size, because every checkpoint stores it in its header. */
const maxMetadataBytes = 4 << 20;

export function infoOf(data: Dataset): DatasetInfo {
  const { classes, metadata } = (data ?? {}) as DatasetInfo;
  return { ...(classes && { classes }), ...(metadata && { metadata }) };
}

const maxListedClasses = 10;

/** Lists classes with their numbers of samples, for a summary. */
export function describeClasses(names: readonly string[], sizes: readonly number[]): string {
  const listed = names
    .slice(0, maxListedClasses)
    .map((name, at) => `${quoted(name.slice(0, 24))} (${formatInteger(sizes[at]!)})`);
  return `${formatInteger(names.length)} classes: ${listed.join(', ')}${names.length > listed.length ? ', …' : ''}`;
}

/** Throws {@link ProgramError} if the metadata is too large or has a value that JSON cannot store, such as NaN. */
export function checkMetadata(metadata: unknown = {}): void {
  const [issue] = z.record(z.string(), z.json()).safeParse(metadata).error?.issues ?? [];
  if (issue !== undefined) {
    const name = ['metadata', ...issue.path.map(String)].join('.');
    const advice = 'use only plain objects, lists, strings, finite numbers, booleans and null';
    throw new ProgramError('badData', `${name} of data cannot be saved as JSON; ${advice}`);
  }
  if (Buffer.byteLength(JSON.stringify(metadata)) > maxMetadataBytes)
    throw new ProgramError('badData', `metadata of data exceeds ${maxMetadataBytes >> 20} MiB; keep it in a file`);
}

/** Throws {@link ProgramError} if the validation data encodes a label or feature differently from the training data. */
export function checkSameEncoding(training: DatasetInfo, { classes = [], metadata }: DatasetInfo): void {
  const expected = training.metadata?.['csv'];
  const actual = metadata?.['csv'];
  if (expected !== undefined && actual !== undefined && !isDeepStrictEqual(expected, actual)) {
    const advice = 'write csvDataset(file, training.metadata.csv), or split one dataset with randomSplit';
    throw new ProgramError('badData', `validation.data has other scaling or categories than data; ${advice}`);
  }
  const label = classes.findIndex((name, at) => name !== training.classes?.[at]);
  if (training.classes === undefined || label < 0) return;
  const problem = `label ${label} is ${classes[label]} in validation.data, but ${training.classes[label] ?? 'unused'} in data`;
  throw new ProgramError('badData', `${problem}; give both the same classes`);
}
