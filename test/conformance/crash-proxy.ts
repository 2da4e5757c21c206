import { once } from 'node:events';
import { createServer, type IncomingMessage, request, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';

/**
 * An API server proxy that fails permanently at the n-th write: either `before` the server receives it, or `after` the
 * server applied it but before the client gets the response. Events and access reviews do not count as writes.
 */
export class CrashProxy {
  /** Selects the requests that are neither forwarded nor answered. */
  stalls: (method: string, url: URL) => boolean = () => false;
  /** The paths of the stalled requests whose clients still wait. */
  readonly stalledPaths = new Set<string>();
  readonly #target: URL;
  readonly #crashAt: number;
  readonly #when: 'before' | 'after';
  readonly #server: Server;
  readonly #onRequest: (method: string, url: URL) => void;
  #writes = 0;
  #broken = false;

  constructor(
    target: string,
    crashAt: number,
    when: 'before' | 'after',
    onRequest: (method: string, url: URL) => void = () => {},
  ) {
    this.#onRequest = onRequest;
    this.#target = new URL(target);
    this.#crashAt = crashAt;
    this.#when = when;
    this.#server = createServer((incoming, outgoing) => this.#forward(incoming, outgoing));
  }

  get broken(): boolean {
    return this.#broken;
  }

  get writes(): number {
    return this.#writes;
  }

  /** Starts the proxy and returns its URL, including the target's path. */
  async listen(): Promise<string> {
    this.#server.listen(0, '127.0.0.1');
    await once(this.#server, 'listening');
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}${this.#target.pathname}`;
  }

  close(): void {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  #break(): void {
    this.#broken = true;
    this.#server.closeAllConnections();
  }

  #forward(incoming: IncomingMessage, outgoing: ServerResponse): void {
    const url = new URL(incoming.url ?? '', this.#target);
    this.#onRequest(incoming.method ?? '', url);
    if (this.stalls(incoming.method ?? '', url)) {
      this.stalledPaths.add(url.pathname);
      outgoing.on('close', () => this.stalledPaths.delete(url.pathname));
      return;
    }
    const isWrite = incoming.method !== 'GET' && !/\/(events|selfsubjectaccessreviews)(\/|$)/.test(url.pathname);
    if (isWrite && !this.#broken) this.#writes += 1;
    const isFatal = isWrite && this.#writes === this.#crashAt && !this.#broken;
    if (isFatal && this.#when === 'before') this.#break();
    if (this.#broken) {
      incoming.socket.destroy();
      return;
    }
    const { hostname, port } = this.#target;
    const headers = { ...incoming.headers, host: this.#target.host };
    const onward = request({ hostname, port, method: incoming.method, path: incoming.url, headers }, (response) => {
      if (isFatal) {
        response.resume().on('end', () => this.#break());
        return;
      }
      outgoing.writeHead(response.statusCode ?? 502, response.headers);
      outgoing.flushHeaders();
      response.pipe(outgoing);
    });
    onward.on('error', () => outgoing.destroy());
    outgoing.on('close', () => onward.destroy());
    incoming.pipe(onward);
  }
}
