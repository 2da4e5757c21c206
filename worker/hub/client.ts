import { setTimeout as sleep } from 'node:timers/promises';
import { z } from 'zod';
import { DataUnavailableError } from '../errors/data-unavailable.ts';
import { nameOf, readAtMost } from '../io/http.ts';
import { parseBoundedJson } from '../io/json.ts';
import { ProgramError, textOf } from '../program/program-error.ts';
import { HttpFile, HttpStatusError, isTransientStatus, rateLimitMs, TimedRequests } from '../storage/http-file.ts';
import { withDeadline } from '../storage/retry.ts';
import type { Env, HubFile } from './cache.ts';
import { hubAccess } from './dataset.ts';
import { isCommit } from './revisions.ts';

const apiTimeoutMs = 15_000;
const rateLimitRetries = 4;
const maxResponseBytes = 16 << 20;
/** Ids become file names in the cache. */
const objectId = z.string().regex(/^[\w*]{40,64}$/);
const modelInfo = z.object({ sha: objectId });
const tree = z.array(
  z.object({ path: z.string(), size: z.int().min(0), oid: objectId, lfs: z.object({ oid: objectId }).optional() }),
);

/** Reads one model through the Hub's HTTP API. Throws DataUnavailableError if a retry may help, else ProgramError. */
export class HubClient {
  readonly #model: string;
  /** May have the user name and password of a mirror. */
  readonly #url: string;
  /** For messages. */
  readonly #endpoint: string;
  readonly #headers: { authorization?: string };
  readonly #isOffline: boolean;

  constructor(model: string, env: Env) {
    const { url, headers } = hubAccess(env, 'badWeights');
    this.#model = model;
    this.#url = url;
    this.#endpoint = nameOf(new URL(url)).replace(/\/$/, '');
    this.#headers = headers;
    this.#isOffline = /^(1|on|yes|true)$/i.test(env['HF_HUB_OFFLINE'] ?? '');
  }

  /**
   * Resolves a revision, and lists the files in the root of the repository.
   * @param waits whether to wait for the end of a rate limit, which the ranks of a large job reach together
   */
  async list(revision: string, waits: boolean): Promise<{ commit: string; files: HubFile[] }> {
    const retries = waits ? rateLimitRetries : 0;
    const commit = isCommit(revision) ? revision : (await this.#get('revision', revision, modelInfo, retries)).sha;
    const entries = (await this.#get('tree', commit, tree, retries)).filter(({ path }) => !path.includes('/'));
    return {
      commit,
      files: entries.map(({ path, size, oid, lfs }) => ({ name: path, bytes: size, oid: lfs?.oid ?? oid })),
    };
  }

  /** Resumes after network errors. */
  async *download(
    commit: string,
    name: string,
    onBytes: (bytes: number) => void,
    maxBytes = Infinity,
  ): AsyncGenerator<Uint8Array> {
    const url = new URL(`${this.#url}/${this.#model}/resolve/${commit}/${encodeURIComponent(name)}`);
    try {
      for await (const chunk of new HttpFile(url, { headers: this.#headers, warn() {} }).stream(0, maxBytes)) {
        yield chunk;
        onBytes(chunk.length);
      }
    } catch (error) {
      // The Hub lists the files of a gated model for everyone.
      if (!(error instanceof HttpStatusError && [401, 403].includes(error.status))) throw error;
      throw this.#denied(`is gated; request access at ${this.#endpoint}/${this.#model}`);
    }
  }

  async #get<T>(route: string, revision: string, schema: z.ZodType<T>, retries: number): Promise<T> {
    const url = new URL(`${this.#url}/api/models/${this.#model}/${route}/${encodeURIComponent(revision)}`);
    let status: number | undefined;
    let waitMs = 0;
    try {
      if (this.#isOffline) throw new Error('HF_HUB_OFFLINE is set');
      using requests = new TimedRequests(apiTimeoutMs);
      const response = await requests.get(url, this.#headers);
      status = response.status;
      if (status === 200) {
        const body = await withDeadline(readAtMost(response.body, maxResponseBytes), () => apiTimeoutMs);
        const { data } = schema.safeParse(parseBoundedJson(String(body)));
        if (data === undefined) throw new Error('its response is not that of the Hub');
        return data;
      }
      if (status === 429 && retries > 0) waitMs = rateLimitMs(response) || apiTimeoutMs;
      else if (isTransientStatus(status) || status === 407) throw new Error(`HTTP ${status}`);
    } catch (cause) {
      const why = `${this.#endpoint} is unavailable: ${textOf(cause)}`;
      const first = status === 429 ? this.#limitAdvice : 'allow egress to it or set HTTPS_PROXY';
      const advice = `${first}, set HF_ENDPOINT to a mirror, or use a model folder on a volume`;
      throw new DataUnavailableError(`${this.#model} is not in the cache, and ${why}; ${advice}`, { cause });
    }
    if (waitMs > 0) {
      // A model is also opened outside of `data`, and the console reaches the terminal from every thread.
      console.error(`waiting ${waitMs / 1000} s for the rate limit of ${this.#endpoint}; ${this.#limitAdvice}`);
      await sleep(waitMs);
      return await this.#get(route, revision, schema, retries - 1);
    }
    const problem = `has no revision ${revision}, does not exist on ${this.#endpoint}, or is private (HTTP ${status})`;
    throw this.#denied(`${problem}; check the name (a folder's path starts with / or ./)`);
  }

  get #limitAdvice(): string {
    return `${this.#headers.authorization === undefined ? 'set HF_TOKEN' : 'use the HF_TOKEN of a paid account'} for a higher limit`;
  }

  #denied(problem: string): ProgramError {
    const advice = this.#headers.authorization === undefined ? 'set HF_TOKEN' : 'check that HF_TOKEN may read it';
    return new ProgramError('badWeights', `${this.#model} ${problem}, and ${advice}`);
  }
}
