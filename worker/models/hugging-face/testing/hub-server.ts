import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';

export const commit = 'c0'.repeat(20);

/**
 * Serves a folder as the revisions `main` and `refs/pr/1` of every model of one owner. As on the Hub, a listing has
 * pages, and weights come from a CDN on another origin, under a URL that is signed for the range of its request.
 */
export class HubServer {
  /** Names of the files that were requested to their end. */
  readonly downloads: string[] = [];
  /** The requests for a range of a file, such as its header. */
  readonly ranges: { name: string; bytes: number }[] = [];
  acceptsRanges = true;
  /** Makes every request fail with this status, as for a repository that has turned private. */
  status: number | undefined;
  /** Commits that are still served, with the same files, but that no branch points to. */
  readonly formerCommits: string[] = [];
  /** Makes the models gated. */
  token: string | undefined;
  /** Replaces the next response with a file. */
  fault: ((content: Buffer, response: ServerResponse) => void) | undefined;
  /** The next requests exceed the rate limit, and are told to wait for these seconds. */
  readonly limits: number[] = [];
  /** This many of the next requests get 503. */
  failures = 0;
  /** The names of the files for which the Hub was asked, which counts toward its rate limit. */
  readonly resolves: string[] = [];
  /** The CDN refuses the URLs that were signed before this number changed. */
  signingKey = 0;
  cdnRefusals = 0;
  /** Makes the CDN refuse every request, as a firewall would. */
  isCdnBlocked = false;
  cdnHost = '';
  readonly #cdn = createServer((request, response) => this.#respondAsCdn(request, response));
  readonly #folder: string;
  readonly #repository: { owner: string; sha: string };
  readonly #server = createServer((request, response) => this.#respond(request, response));

  constructor(folder: string, repository = { owner: 'test', sha: commit }) {
    this.#repository = repository;
    this.#folder = folder;
  }

  /** Returns the endpoint. */
  async listen(host = '127.0.0.1'): Promise<string> {
    await once(this.#server.listen(0, host), 'listening');
    await once(this.#cdn.listen(0, host), 'listening');
    this.cdnHost = `${host}:${(this.#cdn.address() as AddressInfo).port}`;
    return `http://${host}:${(this.#server.address() as AddressInfo).port}`;
  }

  close(): void {
    for (const server of [this.#server, this.#cdn]) server.close().closeAllConnections();
  }

  #respond({ url: target = '', method, headers }: IncomingMessage, response: ServerResponse): void {
    const { pathname: url, searchParams } = new URL(target, 'http://hub');
    const { owner } = this.#repository;
    const sha = this.formerCommits.find((former) => url.includes(former)) ?? this.#repository.sha;
    const pattern = `/${owner}/[\\w-]+/(\\w+)/(?:main|refs%2Fpr%2F1|${sha})(?:/(.+))?$`;
    const [, route, name = ''] = new RegExp(pattern).exec(url) ?? [];
    const seconds = this.limits.shift();
    if (seconds !== undefined) response.writeHead(429, { ratelimit: `"api";r=0;t=${seconds}` }).end();
    else if (this.status !== undefined) response.writeHead(this.status).end();
    else if (this.failures-- > 0) response.writeHead(503).end();
    else if (route === undefined) response.writeHead(404).end();
    else if (route === 'revision') response.end(JSON.stringify({ sha }));
    else if (route === 'tree') this.#listPage(name, url, Number(searchParams.get('cursor')), response);
    else if (this.token !== undefined && headers.authorization !== `Bearer ${this.token}`)
      response.writeHead(401, { 'x-error-code': 'GatedRepo', 'x-error-message': 'Access is restricted' }).end();
    else {
      this.resolves.push(name);
      const signature = new URLSearchParams({ key: String(this.signingKey), range: headers.range ?? '' });
      const location = `http://${this.cdnHost}/${name}?${signature.toString()}`;
      if (name.endsWith('.safetensors')) response.writeHead(302, { location }).end();
      else if (method === 'HEAD') response.end();
      else this.#download(name, headers.range, response);
    }
  }

  #respondAsCdn({ url = '', headers: { range } }: IncomingMessage, response: ServerResponse): void {
    const { pathname, searchParams } = new URL(url, 'http://cdn');
    const isSigned =
      searchParams.get('key') === String(this.signingKey) && ['', range].includes(searchParams.get('range')!);
    if (isSigned && !this.isCdnBlocked) return this.#download(pathname.slice(1), range, response);
    this.cdnRefusals += 1;
    response.writeHead(403).end();
  }

  #listPage(subfolder: string, path: string, start: number, response: ServerResponse): void {
    const entries = this.#tree(subfolder);
    const end = start + 3;
    if (end < entries.length) response.setHeader('link', `<https://hub.test${path}?cursor=${end}>; rel="next"`);
    response.end(JSON.stringify(entries.slice(start, end)));
  }

  #download(name: string, range = '', response: ServerResponse): void {
    const [content, fault] = [readFileSync(join(this.#folder, name)), this.fault];
    this.fault = undefined;
    const requested = this.acceptsRanges ? /^bytes=(\d+)-(\d+)?$/.exec(range) : undefined;
    const [isPart, first = 0, last = content.length - 1] = requested ?? [];
    const part = content.subarray(Number(first), Number(last) + 1);
    if (requested?.[2] !== undefined) this.ranges.push({ name, bytes: part.length });
    else this.downloads.push(name);
    if (isPart) response.setHeader('content-range', `bytes ${first}-${last}/${content.length}`);
    response.writeHead(isPart ? 206 : 200, { 'content-length': part.length });
    if (fault === undefined) response.end(part);
    else fault(part, response);
  }

  #tree(subfolder: string) {
    return readdirSync(join(this.#folder, subfolder)).map((name) => this.#entry(join(subfolder, name)));
  }

  #entry(path: string) {
    if (statSync(join(this.#folder, path)).isDirectory()) return { path, size: 0, oid: '0'.repeat(40) };
    const content = readFileSync(join(this.#folder, path));
    const oid = createHash('sha1').update(`blob ${content.length}\0`).update(content).digest('hex');
    const lfs = { oid: createHash('sha256').update(content).digest('hex') };
    return { path, size: content.length, oid, ...(path.endsWith('.safetensors') && { lfs }) };
  }
}
