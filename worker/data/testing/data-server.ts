import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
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

  close(): void {
    this.#server.close().closeAllConnections();
    rmSync(this.directory, { recursive: true });
  }

  #respond(request: IncomingMessage, response: ServerResponse): void {
    this.requests.push(request);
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
