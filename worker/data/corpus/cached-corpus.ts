import { hash } from 'node:crypto';
import { appendFileSync, existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { askRank0 } from '../../io/rank0.ts';
import {
  cachedFolder,
  entryFiles,
  failedToCache,
  manifestName,
  type TokenManifest,
  tokenCacheDirectory,
  writeManifest,
} from '../files/cache.ts';
import { type DataFile, hashFile, isRemote, mapFiles, versionOf } from '../files/files.ts';
import { dataScope, throttledProgress, whileWaiting } from '../scope.ts';
import { type CorpusRequest, type Description, indexOf } from './corpus-index.ts';
import { EncoderPool, type EncoderSetup, maxEncoderThreads } from './encoder-pool.ts';
import { bytesPerRequest, tokenize } from './tokenize-files.ts';

interface CacheRequest extends CorpusRequest {
  setup: EncoderSetup;
  /** The total size of the files. */
  bytes: number;
  /** The versions of the rules that turn rows into tokens. */
  ruleVersions: readonly number[];
}

/**
 * Reads a corpus from the token cache. If it is not there, fetches it from the job's storage or rank 0, or makes it.
 */
export async function loadCached(request: CacheRequest) {
  const folder = await openEntry(request).catch(
    failedToCache(`the tokens of ${request.files[0]!.name}`, '4 bytes per token'),
  );
  const { id } = JSON.parse(readFileSync(join(folder, manifestName), 'utf8')) as TokenManifest;
  // Offer the tokens to other pods. Do not await the reply. If a peer has failed, the reply is delayed until the job
  // restarts.
  void askRank0('offerTokens', id, folder);
  const description = JSON.parse(readFileSync(join(folder, 'corpus.json'), 'utf8')) as Description;
  for (const row of description.skipped) dataScope().skip(row);
  const rows = new Uint32Array(new Uint8Array(readFileSync(join(folder, 'rows.bin'))).buffer);
  return { ...description, ...indexOf(rows, description), tokens: join(folder, 'tokens.bin') };
}

/**
 * Returns the folder of the token cache that holds the tokens of the files. Fills the folder first if necessary.
 *
 * The local cache key depends on file timestamps, which are cheap to check at every start. But timestamps differ
 * between pods. To share tokens, pods therefore use a separate id, which depends on the content of the files.
 */
async function openEntry(request: CacheRequest): Promise<string> {
  const { files, options, setup, ruleVersions } = request;
  const { host } = dataScope();
  const progress = throttledProgress();
  const onRead = () => progress('reading');
  const digestOf = (versions: readonly string[]) =>
    hash('sha256', JSON.stringify([version, ...ruleVersions, manifestName, setup, options, versions]));
  const localFiles = files.filter(({ name }) => !isRemote(name));
  const versions = new Map(await mapFiles(files, async (file) => [file, await versionOf(file, onRead)] as const));
  const key = digestOf([...versions.values()]);
  const identify = async () => {
    // With `maxRows`, do not hash the files: that could take far longer than tokenizing their first rows.
    if (options.maxRows !== undefined) return key;
    const portableVersionOf = async (file: DataFile) =>
      isRemote(file.name) ? versions.get(file)! : [basename(file.name), await hashFile(file, onRead)].join();
    return digestOf(await mapFiles(files, portableVersionOf));
  };

  const root = tokenCacheDirectory(host.env);
  const knownId = existsSync(join(root, key)) ? undefined : await identify();
  // Wait for rank 0 before locking the cache entry, since rank 0 may use the same cache and need the lock.
  if (knownId !== undefined) await whileWaiting(askRank0('awaitTokens', knownId));
  const fill = async (folder: string) => {
    const id = knownId ?? (await identify());
    if ((await whileWaiting(askRank0('fetchTokens', id, folder))) === undefined) {
      await tokenizeInto(folder, request);
      await writeManifest(folder, id, onRead);
    }
    // Fail if a file changed during tokenization. A new timestamp alone is no proof, because mounting a volume with an
    // fsGroup also changes timestamps. So if a timestamp differs, compare the content.
    const isTouched = await mapFiles(localFiles, async (file) => (await versionOf(file)) !== versions.get(file));
    const touched = localFiles[isTouched.indexOf(true)];
    if (touched !== undefined && (await identify()) !== id)
      throw new DataUnavailableError(
        `${touched.name} changed while it was tokenized; keep it unchanged during a job`,
        {},
      );
  };
  let filledBytes = 0;
  const onWait = (other: string) => {
    const size = statSync(join(other, 'tokens.bin'), { throwIfNoEntry: false })?.size ?? 0;
    if (size !== filledBytes) onRead();
    filledBytes = size;
  };
  return await cachedFolder({ root, clock: host.clock }, key, fill, onWait);
}

async function tokenizeInto(folder: string, request: CacheRequest): Promise<void> {
  const { setup, bytes } = request;
  const { cores, availableBytes } = dataScope().host;
  const threads = Math.min(maxEncoderThreads(setup, cores, availableBytes()), Math.ceil(bytes / bytesPerRequest));
  const pool = new EncoderPool(setup, threads);
  // Empty the files first, because a failed download may have left partial data in them.
  for (const name of entryFiles) writeFileSync(join(folder, name), '');
  const append = (tokens: Uint32Array, rows: Uint32Array) => {
    appendFileSync(join(folder, 'tokens.bin'), new Uint8Array(tokens.buffer));
    appendFileSync(join(folder, 'rows.bin'), new Uint8Array(rows.buffer));
  };
  try {
    writeFileSync(join(folder, 'corpus.json'), JSON.stringify(await tokenize(request, pool, 2 * threads, append)));
  } finally {
    await pool.close();
  }
}
