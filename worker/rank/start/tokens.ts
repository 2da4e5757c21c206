import { createReadStream } from 'node:fs';
import { readFile, writeFile } from 'node:fs/promises';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { crc32 } from 'node:zlib';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { readJson } from '../../checkpoint/file.ts';
import { manifestName, type TokenManifest, tokenManifest } from '../../data/files/cache.ts';
import { formatBytes } from '../../format.ts';
import type { TokenQuestions } from '../../io/rank0.ts';
import { joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Storage } from '../../io/storage/storage.ts';
import { failedTo } from '../../io/storage/storage-error.ts';
import type { TokenRange } from '../../membership/generated/control.ts';
import type { Context } from '../context.ts';
import { checkpointDirectory } from '../state/restore.ts';
import { seal, sealBytes, tokenKeyOf, unseal } from './token-cipher.ts';

/*
 * Rank 0 tokenizes each dataset once, and uploads the tokens to the job's storage in the background. A manifest file,
 * written last, marks the upload as complete. A restarted rank 0 downloads the tokens. Other pods wait until rank 0 has
 * the tokens, and then read them from the storage or from rank 0. If a pod gets no intact copy, it tokenizes the
 * dataset itself. A failed transfer therefore never ends an attempt. The rows can be decoded from the tokens, so the
 * stored copy is encrypted with a key that only this job has. A job deletes the copy when it succeeds.
 */

export interface TokenGroup {
  fetchFromRank0: (range: TokenRange) => Promise<Uint8Array>;
  onProgress: () => void;
  onNotStored: (message: string) => void;
}

type TokenFile = TokenManifest['files'][number];

interface ReadRange {
  (file: TokenFile, offset: number, bytes: number): Promise<Uint8Array>;
  /** Set if each range has been verified by its decryption, so that the file's checksum need not be computed. */
  isAuthenticated?: true;
}

/** A stored range decrypts only at its own offset, in a file with the content that the manifest describes. */
const placeOf = (id: string, { name, bytes, crc32 }: TokenFile, offset: number) =>
  JSON.stringify([id, name, bytes, crc32, offset]);

/** Files are transferred in ranges of this size. The S3 client reads one such range over four parallel connections. */
const rangeBytes = 32 << 20;
const maxManifestBytes = 4096;
/** Tokens may take this fraction of a volume's free space. The remaining space is left for checkpoints. */
const maxShareOfFreeSpace = 0.1;
/** How long `close` waits for a cancelled upload to remove its temporary file. */
const cleanUpMs = 1000;

class DamagedError extends Error {}

/** Shares tokenized datasets between the pods of one attempt of a job. */
export class JobTokens {
  readonly #context: Context;
  readonly #storage: Storage;
  readonly #key: Uint8Array;
  /** Maps a tokenized dataset's id to its folder on rank 0. The promise resolves once rank 0 has the tokens. */
  readonly #folders = new Map<string, PromiseWithResolvers<string>>();
  readonly #dataOpened = Promise.withResolvers<undefined>();
  readonly #uploads = new Map<string, Promise<void>>();
  readonly #closed = new AbortController();

  /** @param privateKey the job's TLS key */
  constructor(context: Context, privateKey: string, storage = defaultStorage) {
    this.#key = tokenKeyOf(privateKey, context.config.job.uid);
    this.#context = context;
    this.#storage = storage;
  }

  /** Returns the handlers for the data loading thread's requests about tokens. The handlers never reject. */
  answers(group: TokenGroup): TokenQuestions {
    const { config, log } = this.#context;
    const isRank0 = config.rank === 0;
    return {
      awaitTokens: async (id) => {
        if (!isRank0) await this.#manifestOfRank0(id, group).catch(() => {});
        return undefined;
      },
      fetchTokens: async (id, folder) => {
        const fetching = isRank0 ? this.#fetchFromStorage(id, folder, group) : this.#fetchOfRank0(id, folder, group);
        const source = await fetching.catch(({ message }: Error) => {
          if (!this.#closed.signal.aborted)
            log.warn(`cannot fetch the job's tokens, so they are made again: ${message}`);
          return undefined;
        });
        if (source !== undefined) log.info(`fetched the tokens from ${source}`);
        return source;
      },
      offerTokens: async (id, folder) => {
        if (!isRank0 || this.#uploads.has(id)) return undefined;
        this.#folderOf(id).resolve(folder);
        const onFailure = ({ message }: Error) => {
          if (this.#closed.signal.aborted) return;
          const consequence = 'a new pod of rank 0 will tokenize the data again';
          group.onNotStored(`cannot store the tokens in ${this.#directoryOf(id)}, so ${consequence}: ${message}`);
        };
        if (!onlyEvaluates(config)) this.#uploads.set(id, this.#upload(id, folder).catch(onFailure));
        return undefined;
      },
    };
  }

  /**
   * Call this once all datasets are open. Another rank may be waiting for the tokens of a dataset that rank 0 has not
   * opened. That rank then stops waiting, and tokenizes the dataset itself.
   */
  dataOpened(): void {
    this.#dataOpened.resolve(undefined);
  }

  /** On rank 0: serves a range of a token file to another rank. Resolves to undefined if rank 0 has no such dataset. */
  readonly read = async ({ id, name, offset, bytes }: TokenRange): Promise<AsyncIterable<Uint8Array> | undefined> => {
    const folder = await Promise.race([this.#folderOf(id).promise, this.#dataOpened.promise]);
    if (folder === undefined) return undefined;
    const range = { start: offset, end: offset + bytes - 1, highWaterMark: 1 << 20 };
    return createReadStream(path.join(folder, path.basename(name)), range);
  };

  /** Cancels the transfers. If an upload is incomplete, the next attempt repeats it. */
  async close(): Promise<void> {
    this.#closed.abort();
    await Promise.race([Promise.all(this.#uploads.values()), sleep(cleanUpMs, undefined, { ref: false })]);
  }

  /** On rank 0: cancels the uploads, and deletes the job's stored tokens. Throws StorageError. */
  async deleteStored(): Promise<void> {
    this.#closed.abort();
    await Promise.all(this.#uploads.values());
    const directory = this.#directoryOf('.');
    await this.#storage.removeDirectory(directory, { recursive: true }).catch(failedTo('delete the tokens', directory));
  }

  #folderOf(id: string): PromiseWithResolvers<string> {
    if (!this.#folders.has(id)) this.#folders.set(id, Promise.withResolvers());
    return this.#folders.get(id)!;
  }

  #directoryOf(id: string): string {
    return joinLocation(checkpointDirectory(this.#context), this.#context.config.job.uid, 'tokens', id);
  }

  async #isCommitted(directory: string): Promise<boolean> {
    return (await this.#storage.stat(joinLocation(directory, manifestName))) !== undefined;
  }

  /** On rank 0: looks for the tokens in this job's directory. Those of any other job have another key. */
  async #fetchFromStorage(id: string, folder: string, group: TokenGroup): Promise<string | undefined> {
    const directory = this.#directoryOf(id);
    if (!(await this.#isCommitted(directory))) return undefined;
    try {
      const manifest = await readJson(joinLocation(directory, manifestName), tokenManifest, this.#storage);
      if (manifest?.id !== id) throw new DamagedError(`${manifestName} is damaged`);
      await this.#download(manifest, this.#storedReader(id), folder, group);
      return directory;
    } catch (error) {
      await this.#withdrawIfDamaged(id, error);
      throw error;
    }
  }

  /**
   * Downloads the tokens from rank 0. Once rank 0 has uploaded the tokens to the job's storage, the download continues
   * from the storage, which is faster.
   */
  async #fetchOfRank0(id: string, folder: string, group: TokenGroup): Promise<string | undefined> {
    const manifest = await this.#manifestOfRank0(id, group);
    if (manifest === undefined) return undefined;
    const directory = this.#directoryOf(id);
    const fromRank0: ReadRange = ({ name }, offset, bytes) => group.fetchFromRank0({ id, name, offset, bytes });
    const fromStorage = this.#storedReader(id);
    let isStored = false;
    const fromEither: ReadRange = async (...range) => {
      isStored ||= await this.#isCommitted(directory);
      return await (isStored ? fromStorage : fromRank0)(...range);
    };
    try {
      isStored = await this.#isCommitted(directory);
      await this.#download(manifest, isStored ? fromStorage : fromEither, folder, group);
      return isStored ? directory : 'rank 0';
    } catch (error) {
      this.#closed.signal.throwIfAborted();
      this.#context.log.warn(`cannot fetch the tokens in ${directory}; asking rank 0: ${(error as Error).message}`);
      await this.#withdrawIfDamaged(id, error);
      await this.#download(manifest, fromRank0, folder, group);
      return 'rank 0';
    }
  }

  async #manifestOfRank0(id: string, { fetchFromRank0 }: TokenGroup): Promise<TokenManifest | undefined> {
    const bytes = await fetchFromRank0({ id, name: manifestName, offset: 0, bytes: maxManifestBytes });
    return bytes.length === 0 ? undefined : tokenManifest.parse(JSON.parse(new TextDecoder().decode(bytes)));
  }

  /** If the stored tokens are damaged, removes their manifest, so that the next upload replaces them. */
  async #withdrawIfDamaged(id: string, error: unknown): Promise<void> {
    if (!(error instanceof DamagedError)) return;
    await this.#storage.remove(joinLocation(this.#directoryOf(id), manifestName)).catch(() => {});
  }

  async #download(manifest: TokenManifest, read: ReadRange, folder: string, group: TokenGroup): Promise<void> {
    for (const file of manifest.files)
      await writeFile(path.join(folder, file.name), this.#verified(file, read, group.onProgress));
    await writeFile(path.join(folder, manifestName), JSON.stringify(manifest));
  }

  async #upload(id: string, folder: string): Promise<void> {
    const directory = this.#directoryOf(id);
    if (await this.#isCommitted(directory)) return;
    const text = await readFile(path.join(folder, manifestName));
    const { files } = tokenManifest.parse(JSON.parse(text.toString()));
    const totalBytes = files.reduce((sum, { bytes }) => sum + bytes, 0);
    // Frees the space of an upload that a crash interrupted.
    await this.#storage.abortWrites(directory).catch(() => {});
    const freeBytes = await this.#storage.freeBytes(checkpointDirectory(this.#context));
    if (totalBytes > maxShareOfFreeSpace * freeBytes) {
      const share = `more than ${100 * maxShareOfFreeSpace} % of the free ${formatBytes(freeBytes)}`;
      throw new Error(`they would take ${formatBytes(totalBytes)}, which is ${share}; use a larger volume`);
    }
    for (const file of files) {
      const maxBytes = file.bytes + Math.ceil(file.bytes / rangeBytes) * sealBytes;
      const chunks = () => this.#sealed(id, file, folder);
      await this.#storage.write(joinLocation(directory, file.name), { maxBytes, chunks });
    }
    await this.#storage.write(joinLocation(directory, manifestName), [text]);
    this.#context.log.info(`stored ${formatBytes(totalBytes)} of tokens in ${directory}`);
  }

  async *#sealed(id: string, file: TokenFile, folder: string): AsyncGenerator<Uint8Array> {
    const fromCache: ReadRange = ({ name }, offset, bytes) =>
      this.#readInto(new Uint8Array(bytes), path.join(folder, name), offset);
    let offset = 0;
    for await (const range of this.#verified(file, fromCache)) {
      yield* seal(this.#key, placeOf(id, file, offset), range);
      offset += range.length;
    }
  }

  /** Returns a reader that decrypts the job's stored tokens, into a buffer that it reuses. It throws DamagedError. */
  #storedReader(id: string): ReadRange {
    let buffer = new Uint8Array();
    const read: ReadRange = async (file, offset, bytes) => {
      const sealedBytes = bytes + sealBytes;
      if (buffer.length < sealedBytes) buffer = new Uint8Array(sealedBytes);
      const location = joinLocation(this.#directoryOf(id), file.name);
      const sealedOffset = offset + (offset / rangeBytes) * sealBytes;
      const sealed = await this.#readInto(buffer.subarray(0, sealedBytes), location, sealedOffset);
      const range = sealed.length < sealedBytes ? undefined : unseal(this.#key, placeOf(id, file, offset), sealed);
      if (range !== undefined) return range;
      throw new DamagedError(`${file.name} is missing, truncated or damaged, or has not been encrypted with this key`);
    };
    return Object.assign(read, { isAuthenticated: true as const });
  }

  /** Returns the part of `target` that was filled. A missing file reads as empty, so it is reported as damaged. */
  async #readInto(target: Uint8Array, file: string, offset: number): Promise<Uint8Array> {
    const isPresent = offset > 0 || (await this.#storage.stat(file)) !== undefined;
    return target.subarray(0, isPresent ? await this.#storage.read(file, offset, target) : 0);
  }

  /** Yields a file in ranges. Throws DamagedError if the file is too short or has the wrong checksum. */
  async *#verified(file: TokenFile, read: ReadRange, onRange?: () => void) {
    let checksum = 0;
    for (let offset = 0; offset < file.bytes; offset += rangeBytes) {
      this.#closed.signal.throwIfAborted();
      const bytes = Math.min(rangeBytes, file.bytes - offset);
      const range = await read(file, offset, bytes);
      if (range.length < bytes) throw new DamagedError(`${file.name} is missing or truncated`);
      if (!read.isAuthenticated) checksum = crc32(range, checksum);
      onRange?.();
      yield range;
    }
    if (!read.isAuthenticated && checksum !== file.crc32)
      throw new DamagedError(`${file.name} does not match its checksum`);
  }
}
