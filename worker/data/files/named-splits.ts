import { posix } from 'node:path';
import { ProgramError } from '../../errors/program-error.ts';
import { quoted } from '../../format.ts';
import { addSummary } from '../scope.ts';

/*
 * A dataset's folder often holds all its splits. Reading it whole would train on the test data, so such a folder is
 * refused. The names of splits are those that `load_dataset` recognizes (data_files.py of datasets 5.2), in any case.
 */

const keywords = {
  train: ['train', 'training'],
  validation: ['validation', 'valid', 'dev', 'val'],
  test: ['test', 'testing', 'eval', 'evaluation'],
};

/** The shards that `push_to_hub` writes. Their split may have any name. */
const hubShard = /^data\/(\w+)-\d{5}-of-\d{5}[^/]*$/;

/** Returns the split that a name of a file or folder mentions, or ''. The result is `train+test` for `train_eval`. */
export function splitNamedIn(name: string): string {
  const words = name.toLowerCase().split(/[-._ 0-9/]/);
  const named = Object.entries(keywords).filter(([, all]) => all.some((keyword) => words.includes(keyword)));
  return named.map(([split]) => split).join('+');
}

/** Returns the split if a name says nothing else, as `test`, `dev2.jsonl` and `train-00000-of-00002.parquet` do. */
function splitAloneIn(name: string): string {
  const withoutCodec = name.replace(/\.(snappy|zstd|gzip|gz|lz4|brotli)\b/, '');
  const [, word = ''] = /^[-_ \d]*([a-z]+)(?:-\d+-of-\d[^.]*|[-_ \d]*)(?:\.\d+)?(?:\.\w+)?$/i.exec(withoutCodec) ?? [];
  return splitNamedIn(word);
}

/** Returns the split of a file whose name, or the name of one of whose directories, says nothing else. */
const certainSplitOf = (name: string) =>
  hubShard.exec(name)?.[1] ?? name.split('/').map(splitAloneIn).find(Boolean) ?? '';

/** A file's directories decide before its own name, unless they mention several splits, as `train_test_split` does. */
function splitOfFile(name: string): string {
  const ofDirectories = splitNamedIn(posix.dirname(name));
  const ofParts = name.split('/').map(splitNamedIn);
  const named = [ofDirectories, ...ofParts.toReversed()].filter((split) => split !== '');
  return hubShard.exec(name)?.[1] ?? named.find(isOneSplit) ?? named[0] ?? '';
}

const isOneSplit = (split: string) => split !== '' && !split.includes('+');

/** Groups files by their split. Files such as `train.jsonl` beside `test.jsonl` overrule their directory's name. */
function groupBySplit(names: readonly string[], splitOf = splitOfFile): Map<string, string[]> {
  const ownSplitOf = (name: string) => splitAloneIn(posix.basename(name));
  const siblings = Map.groupBy(names.filter(ownSplitOf), (name) => posix.dirname(name));
  const overruling = new Set([...siblings.values()].filter((files) => new Set(files.map(ownSplitOf)).size > 1).flat());
  return Map.groupBy(names, (name) => (overruling.has(name) ? ownSplitOf(name) : splitOf(name)));
}

/** Returns the last folder before a glob's first wildcard. */
export const folderOfGlob = (pattern: string) => posix.dirname(pattern.replace(/[*?[{].*/s, '*'));

/** The files of a folder or a glob. */
export interface Selection {
  /** The folder or glob, as the user wrote it. */
  location: string;
  /** The folder, or {@link folderOfGlob}. */
  root: string;
  /** The last name in the path of `root`. It is empty for the top of a dataset on the Hub. */
  folderName: string;
  /** The paths of the files below `root`. */
  names: readonly string[];
}

/** Returns the split that the user has selected by the folder's name, or by the fixed start of the glob's file name. */
function selectedSplit({ location, root, folderName }: Selection): string | undefined {
  const start = location === root ? '' : posix.basename(location).replace(/[*?[{].*/s, '');
  return [start, folderName].map(splitNamedIn).find(isOneSplit);
}

/** If the user has selected one split, a name such as `web-dev.jsonl` is probably a topic, and so proves nothing. */
function mixesSplits(selection: Selection): boolean {
  const splits = groupBySplit(selection.names, selectedSplit(selection) ? certainSplitOf : splitOfFile);
  splits.delete('');
  return splits.size > 1;
}

const isHeldOutSplit = (split: string) => /^(validation|test)$/.test(split);

/** Whether a name says nothing but an evaluation split, as `test` does, but not `web-dev`. */
export const namesHeldOutSplit = (name: string) => isHeldOutSplit(splitAloneIn(name));

/** Returns the files that are certainly held out, if they would be trained together with other files. */
function heldOutAmong(selection: Selection): string[] {
  if (isHeldOutSplit(selectedSplit(selection) ?? '')) return [];
  if (selection.names.every((name) => isHeldOutSplit(splitOfFile(name)))) return [];
  const heldOut = selection.names.filter((name) => isHeldOutSplit(splitNamedIn(certainSplitOf(name))));
  return heldOut.length < selection.names.length ? heldOut : [];
}

function refuseHeldOutFiles(selection: Selection): void {
  const heldOut = heldOutAmong(selection);
  if (heldOut.length === 0) return;
  const others = [...new Set(selection.names).difference(new Set(heldOut))];
  const problem = `${selection.location} has ${quoted(heldOut[0]!)}, which is named like evaluation data, but would be trained`;
  const advice = `set data: ${selectorOf(selection, others)} and validationData: ${selectorOf(selection, heldOut)}`;
  throw new ProgramError('badData', `${problem}; ${advice}, or to train on it, list the files to read`);
}

/**
 * Throws ProgramError if the files of a folder or glob belong to several splits, or if some of them are held out. Warns
 * if they only may be, and if the files of one split lie beside files of no split, which `load_dataset` would leave
 * out.
 * @param isValidation whether the files are known to be validation data, which may be named like it
 */
export function refuseMixedFiles(selection: Selection, isValidation = false): void {
  const splits = groupBySplit(selection.names);
  const [unnamed] = splits.get('') ?? [];
  splits.delete('');
  if (mixesSplits(selection)) {
    const locationOf = (split: string) => selectorOf(selection, splits.get(split)!);
    const problem = `${selection.location} has files of the splits ${[...splits.keys()].join(', ')}, which would be mixed`;
    const advice = `${adviceOn([...splits.keys()], locationOf)}, or list the files to read`;
    throw new ProgramError('badData', `${problem}; ${advice}`);
  }
  if (!isValidation) refuseHeldOutFiles(selection);
  const selected = selectedSplit(selection);
  const [doubtful, other] = [...splits].toSorted(([a], [b]) => Number(a === selected) - Number(b === selected));
  const companion = other?.[1][0] ?? unnamed;
  if (doubtful === undefined || companion === undefined) return;
  const [split, [named]] = doubtful;
  const message = `${quoted(named!)} is named like a ${split} split, but is read together with ${quoted(companion)}`;
  addSummary(message, `${message}; list the files to read, or select them with a glob`);
}

/**
 * Throws ProgramError if the subdirectories of an image folder are splits instead of classes. One class with such a
 * name is no proof, because a train is also a vehicle.
 */
export function refuseSplitsAsClasses(root: string, subdirectories: readonly string[]): void {
  const visible = subdirectories.filter((name) => !/^(\.|__)/.test(name));
  const splits = Map.groupBy(visible, splitNamedIn);
  // Classes such as test_passed and test_failed all mention the same split.
  if (splits.has('') || (splits.size < 2 && visible.length !== 1)) return;
  const advice = adviceOn([...splits.keys()], (split) => posix.join(root, splits.get(split)![0]!));
  const problem = `the subdirectories of ${root} (${visible.join(', ')}) are splits, and not classes`;
  throw new ProgramError('badData', `${problem}; ${advice}, or list them in classes if they are classes`);
}

function adviceOn(splits: readonly string[], locationOf: (split: string) => string): string {
  const first = (among: readonly string[], ...patterns: RegExp[]) =>
    patterns.flatMap((pattern) => among.filter((split) => pattern.test(split)))[0];
  const training = first(splits, /^train$/, /train/, /./)!;
  const others = splits.filter((split) => split !== training);
  const validation = first(others, /val|dev/, /test/, /./);
  const data = `set data: ${locationOf(training)}`;
  return validation === undefined ? data : `${data} and validationData: ${locationOf(validation)}`;
}

const maxListedFiles = 8;

/** Returns a path, a glob or a list that selects the files `wanted` and no others, and that is not refused itself. */
function selectorOf({ root, folderName, names: all }: Selection, wanted: readonly string[]): string {
  const inRoot = (name: string) => `${root.replace(/\/$/, '')}/${name}`;
  const first = wanted[0]!;
  if (wanted.length === 1) return inRoot(first);
  let prefix = first;
  for (const name of wanted) while (!name.startsWith(prefix)) prefix = prefix.slice(0, -1);
  prefix = prefix.replace(/\d+$/, '');
  let suffix = first.slice(prefix.length);
  for (const name of wanted) while (!name.slice(prefix.length).endsWith(suffix)) suffix = suffix.slice(1);
  const selected = new Set(wanted);
  const isExact = (glob: string) => all.every((name) => posix.matchesGlob(name, glob) === selected.has(name));
  const isAccepted = (glob: string) => {
    const folder = folderOfGlob(glob);
    const names = wanted.map((name) => posix.relative(folder, name));
    const selection = {
      location: glob,
      root: folder,
      folderName: posix.basename(posix.join(folderName, folder)),
      names,
    };
    return !mixesSplits(selection) && heldOutAmong(selection).length === 0;
  };
  const topFolder = prefix.slice(0, prefix.indexOf('/') + 1);
  const parentFolder = posix.basename(posix.dirname(first));
  const globs = [
    `${prefix}*${suffix}`,
    `${prefix}**/*${suffix}`,
    `${topFolder}**/*${suffix}`,
    `**/${parentFolder}/*${suffix}`,
  ];
  const glob = globs.find((each) => isExact(each) && isAccepted(each));
  if (glob !== undefined) return inRoot(glob);
  const listed = wanted.slice(0, maxListedFiles).map(inRoot);
  return `[${listed.join(', ')}${wanted.length > listed.length ? ', …' : ''}]`;
}
