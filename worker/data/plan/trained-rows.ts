import { formatCount, formatInteger } from '../../format.ts';
import { includesHash, sortedHashes } from '../content-split.ts';

/*
 * A job keeps a hash of each row that it or an earlier stage has trained on, and an evaluation looks its rows up there.
 * Whoever has the hashes can test a guess of a row, so they stay in the job's private directory.
 */

/** What the rows of one job add to the record. */
export interface JobRows {
  /** The hashes of the training rows, in ascending order. An evaluation has none. */
  hashes: Float64Array;
  /**
   * The folders of images that the job trains on, or else that it scores. The hashes of their images cover only names.
   */
  folders: string[];
}

export interface TrainedRows extends JobRows {
  /** False if a stage or an attempt has left no hashes. */
  isComplete: boolean;
}

export const noTrainedRows: TrainedRows = { hashes: new Float64Array(), folders: [], isComplete: true };
export const unknownTrainedRows: TrainedRows = { ...noTrainedRows, isComplete: false };

export function withJobRows(earlier: TrainedRows, own: JobRows): TrainedRows {
  const all = earlier.hashes.length === 0 ? own.hashes : sortedHashes([earlier.hashes, own.hashes]);
  return {
    hashes: all.filter((hash, at) => hash !== all[at - 1]),
    folders: [...new Set([...earlier.folders, ...own.folders])],
    isComplete: earlier.isComplete,
  };
}

/** Tells the trained rows of an evaluation from the new ones. */
export interface RowJudge {
  /** Null stands for a row that may have been trained. */
  isTrained: (hash: number) => boolean | null;
  /** Says why trained rows cannot be told apart, if that is so. */
  doubt: string | undefined;
}

/** @param scoredFolders the folders of images that the evaluation scores */
export function judgeOf(trained: TrainedRows, scoredFolders: readonly string[]): RowJudge {
  const doubt = doubtAbout(trained, scoredFolders);
  const otherwise = doubt === undefined ? false : null;
  return { isTrained: (hash) => includesHash(trained.hashes, hash) || otherwise, doubt };
}

function doubtAbout({ hashes, folders, isComplete }: TrainedRows, scoredFolders: readonly string[]) {
  if (!isComplete)
    return 'the model, or one of its earlier stages, has no hashes of its rows in this checkpoint.directory, as is the case up to Hayate 0.9';
  const isSameFolder = new Set(folders).symmetricDifference(new Set(scoredFolders)).size === 0;
  if (hashes.length === 0 || isSameFolder) return undefined;
  return 'the model has trained on images in another location, and an image in a folder is known only by its name';
}

/** Returns the warning of an evaluation that has scored trained rows, or may have. */
export function trainedRowsProblem(counts: Record<'scored' | 'trained', number>, { doubt }: RowJudge) {
  const unclear = doubt && `trained rows cannot be told from new ones, because ${doubt}`;
  const advice = "to score only the job's validation set, leave out --data, or set validationSplit as in its training";
  if (counts.trained === 0)
    return unclear && `${unclear}; if this data has trained rows, the metrics look too good; ${advice}`;
  const share = `${formatInteger(counts.trained)} of the ${formatCount(counts.scored, 'scored row')}`;
  const problem = `the model has trained on ${share}, so the metrics may look too good`;
  const parts =
    counts.trained < counts.scored
      ? 'the trained rows and the others are also reported as two sources'
      : 'evaluate it on new rows';
  return [problem, parts, unclear && `further ${unclear}`].filter(Boolean).join('; ');
}
