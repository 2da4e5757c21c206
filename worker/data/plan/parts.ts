import type { Corpus } from '../corpus/corpus.ts';
import { rowLengthsOf } from '../corpus/samples.ts';
import { sharedAcrossThreads } from '../scope.ts';
import type { CommonPlan, SourcePlan, TextShape } from './data-plan.ts';
import { type Division, divide, groupedHashes, type Split, splitOf } from './split.ts';

/* Gives each row to the split that the plan says. That happens before packing, so no row is in both splits. */

interface NamedSource {
  /** Tells the source from the others in messages. Empty if it is the only one. */
  suffix: string;
  weight: number | undefined;
  isValidation: boolean;
}

/** The rows of one source that belong to a split. */
export interface Part<Source> {
  source: Source;
  /** The source's index in the plan. */
  at: number;
  /** The name of the part in messages, such as `training data`. */
  name: string;
  includes: (row: number) => boolean;
  weight: number | undefined;
}

export type Parts<Source> = Record<Split, Part<Source>[]>;

type SplitPlan = Pick<CommonPlan, 'split' | 'validationSplit'> & { sources: readonly Pick<SourcePlan, 'use'>[] };

/** Returns the sources that have a place in the {@link Division}. */
export const dividedAmong = <Source>(sources: readonly Source[], plan: Pick<SplitPlan, 'sources'>): Source[] =>
  sources.filter((_, at) => ['train', 'heldOut'].includes(plan.sources[at]!.use));

export function partsOf<Source extends NamedSource>(
  sources: readonly Source[],
  plan: SplitPlan,
  division: Division,
): Parts<Source> {
  const divided = dividedAmong(sources, plan);
  const partIn = (split: Split, source: Source, at: number): Part<Source> | undefined => {
    const { use } = plan.sources[at]!;
    const named = { source, at, name: `${split} data${source.suffix}` };
    if (use === 'unused' || (split === 'training' && use !== 'train')) return undefined;
    if (use === 'validate')
      return { ...named, includes: () => true, weight: source.isValidation ? source.weight : undefined };
    if (split === 'validation' && plan.validationSplit === 0) return undefined;
    const hashes = division.hashes[divided.indexOf(source)]!;
    const includes = (row: number) => splitOf(division, hashes[row]!) === split;
    const weight = split === 'training' ? source.weight : undefined;
    // A small source may have all its rows in the other split. It is then left out, unless it has a weight to fill.
    const isInOtherSplit = hashes.length > 0 && !hashes.some((_, row) => includes(row));
    return isInOtherSplit && weight === undefined ? undefined : { ...named, includes, weight };
  };
  const partsIn = (split: Split) => sources.flatMap((source, at) => partIn(split, source, at) ?? []);
  return { training: partsIn('training'), validation: partsIn('validation') };
}

/** The parts from which the shapes of a step follow. An evaluation has only those that it scores. */
export const leadingParts = <Source>({ training, validation }: Parts<Source>): Part<Source>[] =>
  training.length > 0 ? training : validation;

export function divideTexts(
  all: readonly Corpus[],
  plan: SplitPlan & Pick<TextShape, 'cutsRows' | 'usualLength' | 'sequenceLength'>,
): Division {
  const { split: rule, validationSplit: size } = plan;
  const corpora = dividedAmong(all, plan);
  const maxLength = plan.cutsRows ? Infinity : Math.max(plan.usualLength, plan.sequenceLength);
  const key = ['division', corpora.map(({ checksum, numRows }) => [checksum, numRows]), size, rule, maxLength];
  return sharedAcrossThreads(JSON.stringify(key), () => {
    if (size === 0 || rule === 'byRow') return divide(corpora, size, rule, 'row');
    const tables = groupedHashes(corpora).map((splitHashes, at) => {
      // A row that is left out for its length has no hash, so that it is never held out.
      for (const [row, length] of rowLengthsOf(corpora[at]!).entries())
        if (length > maxLength) splitHashes[row] = Number.NaN;
      return { ...corpora[at]!, splitHashes };
    });
    return divide(tables, size, rule, 'row');
  });
}
