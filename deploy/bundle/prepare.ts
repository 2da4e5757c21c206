import { chmodSync, copyFileSync, statSync } from 'node:fs';
import { link, mkdir, rm } from 'node:fs/promises';
import path from 'node:path';
import { formatBytes } from '../../worker/format.ts';
import { compressed } from './compress.ts';
import { thinFile } from './fat-binary.ts';
import type { Binary } from './plan.ts';
import { runShell } from './shell.ts';

/** Strips, thins and compresses one binary into `packed`. Returns its uncompressed size in bytes. */
export async function packBinary(
  { source, isStripped, architectures }: Binary,
  folders: { work: string; cache: string },
  packed: string,
  log: (line: string) => void,
): Promise<number> {
  const name = path.basename(source);
  await mkdir(folders.work, { recursive: true });
  const copy = path.join(folders.work, name);
  if (isStripped) await runShell('strip --strip-unneeded -o "$2" "$1"', [source, copy]);
  else copyFileSync(source, copy);
  chmodSync(copy, 0o755);
  const thinned = architectures === undefined ? undefined : thinFile(copy, architectures);
  const file = await compressed(copy, 'binary', folders.cache, log);
  await link(file, packed).catch(() => copyFileSync(file, packed));
  const sizes = [
    formatBytes(statSync(source).size),
    ...(isStripped ? [`${formatBytes(statSync(copy).size)} stripped`] : []),
    ...(thinned === undefined ? [] : [`${formatBytes(thinned.blankedBytes)} of it blanked`]),
    `${formatBytes(statSync(packed).size)} compressed`,
  ];
  log(`${name}: ${sizes.join(', ')}`);
  const { size } = statSync(copy);
  await rm(copy);
  return size;
}
