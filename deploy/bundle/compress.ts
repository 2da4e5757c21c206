import { existsSync } from 'node:fs';
import { mkdir, rename, rm, utimes } from 'node:fs/promises';
import path from 'node:path';
import { sha256 } from '../../worker/engine/install/wheel.ts';
import { runShell } from './shell.ts';

/** xz processes blocks in parallel. Block and dictionary sizes are chosen for a 200 MB library. */
const settings = {
  binary: '--block-size=224MiB --x86 --lzma2=preset=9e,dict=192MiB',
  files: '--block-size=224MiB --lzma2=preset=9e,dict=192MiB',
} as const;

/**
 * Compresses `file` with xz. Results are cached by content hash, because compressing the libraries takes ten minutes.
 */
export async function compressed(
  file: string,
  kind: keyof typeof settings,
  cache: string,
  log: (line: string) => void,
): Promise<string> {
  const target = path.join(cache, `${await sha256(file)}.${kind}.xz`);
  if (existsSync(target)) {
    const now = new Date();
    await utimes(target, now, now);
    return target;
  }
  log(`compressing ${path.basename(file)}`);
  await mkdir(cache, { recursive: true });
  const partial = `${target}.${process.pid}.partial`;
  try {
    await runShell(`xz -T0 ${settings[kind]} -c < "$1" > "$2"`, [file, partial]);
    await rename(partial, target);
  } finally {
    await rm(partial, { force: true });
  }
  return target;
}
