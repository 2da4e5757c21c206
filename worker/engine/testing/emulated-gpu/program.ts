import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { sourceDirectory } from '../../install/cache.ts';
import { runCommand } from '../../install/command.ts';

/** A compiled program that tests a part of the addon for GPUs on a machine without one. */
export interface Program {
  /** Has the program and other files that it needs. */
  folder: string;
  file: string;
  remove(): Promise<void>;
}

/**
 * Compiles `name`.cc of this folder together with files of the addon. Before that, `prepare` may write files that it
 * includes. Only g++ is needed: the folder stand-in has headers that take the place of TensorFlow's.
 */
export async function compileProgram(
  name: string,
  addon: readonly string[],
  flags: readonly string[],
  prepare: (folder: string) => Promise<void> = async () => {},
): Promise<Program> {
  const folder = await mkdtemp(path.join(tmpdir(), `hayate-${name}-`));
  const headers = ['-I', folder, '-I', sourceDirectory, '-isystem', path.join(import.meta.dirname, 'stand-in')];
  const files = [
    path.join(import.meta.dirname, `${name}.cc`),
    ...addon.map((file) => path.join(sourceDirectory, `${file}.cc`)),
  ];
  const file = path.join(folder, name);
  await prepare(folder);
  const definitions = [`-DHAYATE_SOURCES="${sourceDirectory}"`];
  await runCommand('g++', ['-std=c++17', '-O1', ...flags, ...definitions, ...headers, ...files, '-ldl', '-o', file]);
  return { folder, file, remove: () => rm(folder, { recursive: true, force: true }) };
}
