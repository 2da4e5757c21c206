import { once } from 'node:events';
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';

type Fault = (response: ServerResponse, body: Buffer) => unknown;

/** A temporary directory that is also served on loopback, with range requests. */
export class DataServer {
  readonly directory = mkdtempSync(path.join(tmpdir(), 'hayate-data-'));
  /** Each answers one request, in order. */
  readonly faults: Fault[] = [];
  readonly requests: IncomingMessage[] = [];
  sentBytes = 0;
  etag: string | undefined;
  /** The files of each dataset, by the path of its tree in the Hub's API. */
  readonly #trees = new Map<string, readonly string[]>();
  readonly #server = createServer((request, response) => this.#respond(request, response));

  static async start(): Promise<DataServer> {
    const server = new DataServer();
    await once(server.#server.listen(0, '127.0.0.1'), 'listening');
    return server;
  }

  url(name: string): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}/${name}`;
  }

  path(name: string): string {
    return path.join(this.directory, name);
  }

  write(name: string, contents: string | NodeJS.ArrayBufferView): string {
    writeFileSync(this.path(name), contents);
    return this.path(name);
  }

  /** Lists `names` as a dataset of the Hub. As in a large dataset, `siblings` is incomplete and the tree has pages. */
  listDataset(repository: string, revisions: readonly string[], sha: string, names: readonly string[]): void {
    const api = `api/datasets/${repository}`;
    mkdirSync(this.path(`${api}/revision`), { recursive: true });
    const info = JSON.stringify({ sha, siblings: [{ rfilename: names[0] }] });
    for (const revision of [sha, ...revisions]) this.write(`${api}/revision/${encodeURIComponent(revision)}`, info);
    this.#trees.set(`/${api}/tree/${sha}`, names);
  }

  close(): void {
    this.#server.close().closeAllConnections();
    rmSync(this.directory, { recursive: true });
  }

  #respondWithTree(root: string, url: URL, response: ServerResponse): void {
    const folder = decodeURIComponent(url.pathname.slice(root.length + 1));
    const files = this.#trees.get(root)!.filter((name) => folder === '' || name.startsWith(`${folder}/`));
    if (files.length === 0) return void response.writeHead(404, { 'x-error-code': 'EntryNotFound' }).end();
    const subfolders = new Set(files.map((name) => path.dirname(name)).filter((name) => name !== (folder || '.')));
    const isListed = (name: string) => url.searchParams.has('recursive') || !subfolders.has(path.dirname(name));
    const entries = [
      ...[...subfolders].map((name) => ({ type: 'directory', path: name })),
      ...files.filter(isListed).map((name) => ({ type: 'file', path: name })),
    ];
    const start = Number(url.searchParams.get('cursor'));
    url.searchParams.set('cursor', String(start + 2));
    if (start + 2 < entries.length) response.setHeader('link', `<${url.href}>; rel="next"`);
    response.end(JSON.stringify(entries.slice(start, start + 2)));
  }

  #respond(request: IncomingMessage, response: ServerResponse): void {
    this.requests.push(request);
    const url = new URL(request.url ?? '', this.url(''));
    const tree = [...this.#trees.keys()].find((root) => url.pathname.startsWith(root));
    if (tree !== undefined) return this.#respondWithTree(tree, url, response);
    const file = this.path(request.url?.split('?')[0] ?? '');
    if (!existsSync(file)) return void response.writeHead(404).end();
    const all = readFileSync(file);
    const [, from = 0, to = Infinity] = /(\d+)-(\d+)?/.exec(request.headers.range ?? '') ?? [];
    const body = all.subarray(Number(from), Number(to) + 1);
    const range = body.length === 0 ? '*' : `${from}-${Number(from) + body.length - 1}`;
    response.statusCode = body.length === 0 ? 416 : 206;
    response.setHeader('content-range', `bytes ${range}/${all.length}`);
    if (this.etag !== undefined) response.setHeader('etag', this.etag);
    this.sentBytes += body.length;
    (this.faults.shift() ?? (() => response.end(body)))(response, body);
  }
}
