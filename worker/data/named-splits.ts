import { posix } from 'node:path';
import { ProgramError } from '../errors/program-error.ts';
import { quoted } from '../format.ts';
import { addSummary } from './scope.ts';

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

/** A file's directories decide before its own name, unless they mention several splits, as `train_test_split` does. */
function splitOfFile(name: string): string {
  const ofDirectories = splitNamedIn(posix.dirname(name));
  const ofParts = name.split('/').map(splitNamedIn);
  const named = [ofDirectories, ...ofParts.toReversed()].filter((split) => split !== '');
  return hubShard.exec(name)?.[1] ?? named.find((split) => !split.includes('+')) ?? named[0] ?? '';
}

/**
 * Throws ProgramError if the files of a folder or glob belong to several splits. Warns if the files of one split lie
 * beside files of no split, which `load_dataset` would leave out.
 * @param location the folder or glob, as the user wrote it
 * @param root the folder, or the part of the glob before its first wildcard. Its own name is not judged.
 * @param names the paths of the files below `root`
 */
export function refuseMixedFiles(location: string, root: string, names: readonly string[]): void {
  const splits = Map.groupBy(names, splitOfFile);
  const [unnamed] = splits.get('') ?? [];
  splits.delete('');
  if (splits.size < 2) {
    const [only] = splits;
    if (only === undefined || unnamed === undefined) return;
    const [split, [named]] = only;
    const message = `${quoted(named!)} is named like a ${split} split, but is read together with ${quoted(unnamed)}`;
    return addSummary(message, `${message}; list the files to read, or select them with a glob`);
  }
  const locationOf = (split: string) => selectorOf(root, splits.get(split)!, names);
  const problem = `${location} has files of the splits ${[...splits.keys()].join(', ')}, which would be mixed`;
  const advice = `${adviceOn([...splits.keys()], locationOf)}, or list the files to read`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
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

/** Returns a path, a glob or a list that selects the files `wanted`, and no others of `all`. */
function selectorOf(root: string, wanted: readonly string[], all: readonly string[]): string {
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
  const glob = [`${prefix}*${suffix}`, `${prefix}**/*${suffix}`].find(isExact);
  if (glob !== undefined) return inRoot(glob);
  const listed = wanted.slice(0, maxListedFiles).map(inRoot);
  return `[${listed.join(', ')}${wanted.length > listed.length ? ', …' : ''}]`;
}
