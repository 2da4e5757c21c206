import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, copyFileSync, mkdirSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { link, rename, rm } from 'node:fs/promises';
import path from 'node:path';
import { formatBytes } from '../../worker/format.ts';
import type { BundleRequest } from './arguments.ts';
import { BundleError } from './bundle-error.ts';
import { type Chunk, writeChunks } from './chunks.ts';
import { compressed } from './compress.ts';
import { launcherScript } from './launcher.ts';
import type { BundlePlan } from './plan.ts';
import { packBinary } from './prepare.ts';
import { runShell } from './shell.ts';
import { filesMember, memberList, packedFolder, unpackScript } from './unpack-script.ts';

export interface BundleOptions {
  /** Minimum glibc version. */
  glibc: string;
  /** Directory that caches compressed files across bundles. */
  cache: string;
}

/** Builds the bundle and returns its chunks. `request.out` is created only on success. */
export async function makeBundle(
  plan: BundlePlan,
  request: BundleRequest,
  facts: BundleOptions,
  log: (line: string) => void,
): Promise<Chunk[]> {
  const partial = `${request.out}.partial`;
  const folders = { work: path.join(partial, 'work'), cache: facts.cache };
  const packed = path.join(partial, 'archive', packedFolder);
  const result = path.join(partial, 'result');
  await rm(partial, { recursive: true, force: true });
  for (const folder of [packed, result, folders.work]) mkdirSync(folder, { recursive: true });
  const fileBytes = await packFiles(
    plan,
    request.device === 'gpu' && request.cuda === 'host',
    folders,
    path.join(packed, filesMember),
    log,
  );
  let bytes = fileBytes;
  const members: string[] = [];
  for (const [i, binary] of plan.binaries.entries()) {
    const member = `${i}.xz`;
    bytes += await packBinary(binary, folders, path.join(packed, member), log);
    members.push(`${member} ${binary.target}\n`);
  }
  writeFileSync(path.join(packed, memberList), members.join(''));
  const chunks = await archive(path.join(partial, 'archive'), result, archiveName(request), request.chunkBytes);
  const packedBytes = chunks.reduce((sum, chunk) => sum + chunk.bytes, 0);
  const script = unpackScript({ chunks, bytes: bytes + packedBytes, glibc: facts.glibc });
  writeFileSync(path.join(result, 'unpack.sh'), script, { mode: 0o755 });
  await rm(request.out, { recursive: true, force: true });
  await rename(result, request.out);
  await rm(partial, { recursive: true });
  log(`${formatBytes(packedBytes)} in ${chunks.length} file(s), ${formatBytes(bytes)} unpacked, glibc ${facts.glibc}`);
  return chunks;
}

function archiveName({ device, architectures }: BundleRequest): string {
  return `hayate-${[device, ...architectures.map((number) => `sm_${number}`)].join('-')}.tar`;
}

/** Packs all small files into one archive member. Returns their uncompressed size in bytes. */
async function packFiles(
  { files, links }: BundlePlan,
  usesHostCuda: boolean,
  folders: { work: string; cache: string },
  packed: string,
  log: (line: string) => void,
): Promise<number> {
  const tree = path.join(folders.work, 'tree');
  let bytes = 0;
  for (const [source, target] of files) {
    const copy = path.join(tree, target);
    mkdirSync(path.dirname(copy), { recursive: true });
    copyFileSync(source, copy);
    chmodSync(copy, 0o644);
    bytes += statSync(copy).size;
  }
  for (const [target, to] of links) {
    mkdirSync(path.dirname(path.join(tree, target)), { recursive: true });
    symlinkSync(to, path.join(tree, target));
  }
  writeFileSync(path.join(tree, 'hayate'), launcherScript(usesHostCuda), { mode: 0o755 });
  const whole = path.join(folders.work, 'files.tar');
  const normal = '--sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner';
  await runShell(`tar ${normal} -cf "$2" -C "$1" .`, [tree, whole]);
  const file = await compressed(whole, 'files', folders.cache, log);
  await link(file, packed).catch(() => copyFileSync(file, packed));
  log(`${files.length} files: ${formatBytes(bytes)}, ${formatBytes(statSync(packed).size)} compressed`);
  await rm(tree, { recursive: true });
  await rm(whole);
  return bytes;
}

async function archive(folder: string, into: string, name: string, chunkBytes: number | undefined): Promise<Chunk[]> {
  const tar = spawn('tar', ['--mtime=@0', '--owner=0', '--group=0', '--sort=name', '-cf', '-', '-C', folder, '.'], {
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const ended = once(tar, 'close');
  const chunks = await writeChunks(tar.stdout, into, name, chunkBytes);
  const [code] = await ended;
  if (code !== 0) throw new BundleError([`tar ended with ${code}; is the disk full?`]);
  return chunks;
}
