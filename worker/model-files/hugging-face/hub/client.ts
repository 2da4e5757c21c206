import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { z } from 'zod';
import { HttpFile, isTransientStatus } from '../../../data/shards/http.ts';
import { DataUnavailableError } from '../../../errors/data-unavailable.ts';
import { ProgramError, textOf } from '../../../program/program-error.ts';
import { type Env, type HubFile, huggingFaceHome } from './cache.ts';

const apiTimeoutMs = 15_000;
/** Ids become file names in the cache. */
const objectId = z.string().regex(/^[\w*]{40,64}$/);
const modelInfo = z.object({ sha: objectId });
const tree = z.array(
  z.object({ path: z.string(), size: z.int(), oid: objectId, lfs: z.object({ oid: objectId }).optional() }),
);

/** Reads one model through the Hub's HTTP API. Throws DataUnavailableError if a retry may help, else ProgramError. */
export class HubClient {
  readonly #model: string;
  readonly #endpoint: string;
  readonly #headers: { authorization?: string };
  readonly #isOffline: boolean;

  constructor(model: string, env: Env) {
    const tokenFile = join(huggingFaceHome(env), 'token');
    const token = (env['HF_TOKEN'] ?? (existsSync(tokenFile) ? readFileSync(tokenFile, 'utf8') : '')).trim();
    this.#model = model;
    this.#endpoint = (env['HF_ENDPOINT'] || 'https://huggingface.co').replace(/\/$/, '');
    // fetch drops this header on a redirect to another origin, such as the Hub's CDN.
    this.#headers = token === '' ? {} : { authorization: `Bearer ${token}` };
    this.#isOffline = /^(1|on|yes|true)$/i.test(env['HF_HUB_OFFLINE'] ?? '');
  }

  /** Resolves a revision, and lists the files in the root of the repository. */
  async list(revision: string): Promise<{ commit: string; files: HubFile[] }> {
    const { sha: commit } = await this.#get('revision', revision, modelInfo);
    const entries = (await this.#get('tree', commit, tree)).filter(({ path }) => !path.includes('/'));
    return {
      commit,
      files: entries.map(({ path, size, oid, lfs }) => ({ name: path, bytes: size, oid: lfs?.oid ?? oid })),
    };
  }

  /** Resumes after network errors. */
  async *download(commit: string, name: string, onBytes: (bytes: number) => void): AsyncGenerator<Uint8Array> {
    const url = new URL(`${this.#endpoint}/${this.#model}/resolve/${commit}/${encodeURIComponent(name)}`);
    try {
      for await (const chunk of new HttpFile(url, { headers: this.#headers, warn() {} }).stream()) {
        yield chunk;
        onBytes(chunk.length);
      }
    } catch (error) {
      // The Hub lists the files of a gated model for everyone.
      if (!/HTTP 40[13]/.test((error as Error).message)) throw error;
      throw this.#denied(`is gated; request access at ${this.#endpoint}/${this.#model}`);
    }
  }

  async #get<T>(route: string, revision: string, schema: z.ZodType<T>): Promise<T> {
    const url = `${this.#endpoint}/api/models/${this.#model}/${route}/${encodeURIComponent(revision)}`;
    let status: number;
    try {
      if (this.#isOffline) throw new Error('HF_HUB_OFFLINE is set');
      const response = await fetch(url, { headers: this.#headers, signal: AbortSignal.timeout(apiTimeoutMs) });
      if (response.ok) return schema.parse(await response.json());
      await response.body?.cancel();
      status = response.status;
      if (isTransientStatus(status)) throw new Error(`HTTP ${status}`);
    } catch (cause) {
      const why = `${this.#endpoint} is unavailable: ${textOf((cause as Error).cause ?? cause)}`;
      const advice = 'allow egress to it, set HF_ENDPOINT to a mirror, or use a model folder on a volume';
      throw new DataUnavailableError(`${this.#model} is not in the cache, and ${why}; ${advice}`, { cause });
    }
    const problem = `has no revision ${revision}, does not exist on ${this.#endpoint}, or is private (HTTP ${status})`;
    throw this.#denied(`${problem}; check the name`);
  }

  #denied(problem: string): ProgramError {
    const advice = this.#headers.authorization === undefined ? 'set HF_TOKEN' : 'check that HF_TOKEN may read it';
    return new ProgramError('badWeights', `${this.#model} ${problem}, and ${advice}`);
  }
}
