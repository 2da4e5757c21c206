import { createHash, randomUUID } from 'node:crypto';
import { accessSync, constants, existsSync, mkdirSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { mkdir, open, symlink, writeFile } from 'node:fs/promises';
import { homedir, tmpdir } from 'node:os';
import { basename, dirname, join, relative } from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { ProgramError } from '../../errors/program-error.ts';
import { createByRename, createOnce, removeOlder, staleTemporaryMs } from '../create-once.ts';
import { isUnsupported } from '../storage/storage-error.ts';

export type Env = Readonly<Record<string, string | undefined>>;

export function huggingFaceHome(env: Env): string {
  return env['HF_HOME'] || join(env['XDG_CACHE_HOME'] || join(env['HOME'] || homedir(), '.cache'), 'huggingface');
}

export interface HubFile {
  name: string;
  bytes: number;
  /** The SHA-256 of the file if it is stored in Git LFS, and otherwise its Git object id. */
  oid: string;
}

/** Hayate's folder in a cached repository. huggingface_hub ignores it, but deletes it along with the repository. */
const notesFolder = '.hayate';

/**
 * One model in the cache of huggingface_hub (https://huggingface.co/docs/huggingface_hub/guides/manage-cache). If the
 * cache is read-only, as in a worker pod, new files go to the temporary directory. Every file is created by an atomic
 * rename, so concurrent and interrupted downloads are safe.
 */
export class HubCache {
  /** The model's folder in the cache and, if the cache is read-only, a writable folder in the temporary directory. */
  readonly #folders: readonly string[];
  /** The environment variable that moves the cache. */
  readonly #variable: string;

  constructor(model: string, env: Env) {
    this.#variable = env['HF_HUB_CACHE'] ? 'HF_HUB_CACHE' : 'HF_HOME';
    const root = env['HF_HUB_CACHE'] || join(huggingFaceHome(env), 'hub');
    const roots = isWritable(root) ? [root] : [root, join(env['TMPDIR'] || tmpdir(), 'huggingface', 'hub')];
    this.#folders = roots.map((each) => join(each, `models--${model.replace('/', '--')}`));
  }

  /** The commit that a revision last resolved to. */
  commitOf(revision: string): string | undefined {
    if (this.#existing('snapshots', revision).length > 0) return revision;
    return this.#existing('refs', revision)
      .map((ref) => readFileSync(ref, 'utf8').trim())
      .at(-1);
  }

  async setCommit(revision: string, commit: string): Promise<void> {
    if (revision === commit || this.commitOf(revision) === commit) return;
    await this.#create(join('refs', revision), (path) => writeFile(path, commit, { flush: true }));
  }

  list(commit: string, subfolder = ''): string[] {
    return this.#existing('snapshots', commit, subfolder).flatMap((snapshot) => readdirSync(snapshot));
  }

  find(commit: string, name: string): string | undefined {
    return this.#existing('snapshots', commit, name)[0];
  }

  /**
   * Verifies and adds a file, and returns its path. Only one of the processes that share the cache downloads the file.
   * There is no download if another cached commit has the same file.
   * @param download writes the file to a path
   * @param onBusy called repeatedly while another process downloads the file, and while the download is hashed
   */
  async add(
    commit: string,
    file: HubFile,
    download: (path: string) => Promise<void>,
    onBusy: () => void,
  ): Promise<string> {
    const blob = join('blobs', file.oid);
    const create = async () => {
      const path = await this.#create(blob, (partial) => download(partial).then(() => verify(file, partial, onBusy)));
      if (isSha256(file.oid)) await this.addNote(`${file.oid}.verified`, versionOf(path));
    };
    await mkdir(this.#writable('blobs'), { recursive: true });
    await createOnce(this.#writable(blob), Date.now, create, onBusy);
    const link = join('snapshots', commit, file.name);
    return await this.#create(link, (path) => symlink(relative(dirname(link), blob), path));
  }

  findNote(name: string): string | undefined {
    return this.#existing(notesFolder, name)[0];
  }

  /** Saves metadata, such as a list of tensors, in the cache, so that it can be read while the Hub is unavailable. */
  async addNote(name: string, text: string): Promise<void> {
    await this.#create(join(notesFolder, name), (path) => writeFile(path, text, { flush: true }));
  }

  #existing(...parts: string[]): string[] {
    return this.#folders.map((folder) => join(folder, ...parts)).filter(existsSync);
  }

  #writable(name: string): string {
    return join(this.#folders.at(-1) as string, name);
  }

  async #create(name: string, write: (path: string) => Promise<void>): Promise<string> {
    const target = this.#writable(name);
    const blobs = this.#writable('blobs');
    for (const folder of [blobs, dirname(target)]) await mkdir(folder, { recursive: true });
    removeOlder(blobs, /^hayate-.*\.incomplete$/, staleTemporaryMs, Date.now());
    await createByRename(target, join(blobs, `hayate-${randomUUID()}.incomplete`), Date.now, write).catch((cause) => {
      if (isUnsupported('symlink', cause)) throw this.#unusableVolume('cannot create symbolic links', cause);
      if (isUnsupported('rename', cause)) throw this.#unusableVolume('cannot rename files', cause);
      if (!['ENOSPC', 'EDQUOT'].includes((cause as NodeJS.ErrnoException).code ?? '')) throw cause;
      throw new DataUnavailableError(`the disk of ${blobs} is full; set ${this.#variable} to a larger volume`, {
        cause,
      });
    });
    return target;
  }

  #unusableVolume(problem: string, cause: unknown): ProgramError {
    const need = `${this.#variable} needs a volume with symbolic links`;
    const message = `the volume of ${this.#folders.at(-1)} ${problem}; ${need}, so set it to a writable one that can also rename files`;
    return new ProgramError('volumeUnusable', message, { cause });
  }
}

const isSha256 = (oid: string) => oid.length === 64;
const hashedBytes = 4 << 20;

async function verify({ name, bytes, oid }: HubFile, path: string, onProgress: () => void): Promise<void> {
  const hash = isSha256(oid) ? createHash('sha256') : createHash('sha1').update(`blob ${bytes}\0`);
  await using file = await open(path);
  const buffer = Buffer.allocUnsafe(Math.min(hashedBytes, bytes + 1));
  for (let read = await file.read(buffer); read.bytesRead > 0; read = await file.read(buffer)) {
    hash.update(buffer.subarray(0, read.bytesRead));
    onProgress();
  }
  if (hash.digest('hex') !== oid)
    throw new DataUnavailableError(`the download of ${name} has a wrong checksum; check HF_ENDPOINT and any proxy`, {});
}

/** Returns a string that changes if the file is written or replaced. It uses ctime, because mtime can be forged. */
function versionOf(path: string): string {
  const { size, ino, ctimeNs } = statSync(path, { bigint: true });
  return [size, ino, ctimeNs].join();
}

/**
 * Returns the SHA-256 of a cached file. Returns undefined if the file was never verified, or has changed since then.
 * @param path the file's real path, with symbolic links resolved
 */
export function verifiedDigestOf(path: string): string | undefined {
  const note = join(path, '../..', notesFolder, `${basename(path)}.verified`);
  return existsSync(note) && readOptional(note) === versionOf(path) ? basename(path) : undefined;
}

function isWritable(folder: string): boolean {
  try {
    mkdirSync(folder, { recursive: true });
    accessSync(folder, constants.W_OK);
    return true;
  } catch {
    return false;
  }
}
