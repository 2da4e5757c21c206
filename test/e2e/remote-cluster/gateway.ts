/** What a remote cluster adds to the embedded API server: TLS, tokens, exec and proxies. All listen on loopback. */
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer as createHttpServer, type IncomingMessage, request, type ServerResponse } from 'node:http';
import { createServer as createHttpsServer } from 'node:https';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { type Duplex, pipeline } from 'node:stream';
import { text } from 'node:stream/consumers';
import type { TlsOptions } from 'node:tls';

export type ProxyKind = 'http' | 'https' | 'socks5';

/** The `@` and the `/` must be percent-encoded in a URL. */
export const proxyPassword = 'planted@pass/word';
/** Only the proxies resolve this name. */
export const hiddenHost = 'api.test';

export class Gateway implements Disposable {
  /** The only token that is accepted. */
  token = 'valid';
  /** Each accepted request, as `WATCH path`, `EXEC command`, or its method and path. */
  requests: string[] = [];
  /** The `Impersonate-User` of each accepted request. */
  readonly impersonated = new Set<unknown>();
  /** Called with the body of each POST that has succeeded. */
  onCreated: (body: string) => Promise<unknown> = async () => {};
  /** Decides whether the next exec fails, or never answers. */
  faultOf: () => 'fail' | 'stall' | undefined = () => undefined;
  port = 0;
  readonly #apiUrl: URL;
  readonly #tls: TlsOptions;
  readonly #open = new DisposableStack();

  private constructor(apiUrl: string, tls: TlsOptions) {
    this.#apiUrl = new URL(apiUrl);
    this.#tls = tls;
  }

  static async start(apiUrl: string, tls: TlsOptions): Promise<Gateway> {
    const gateway = new Gateway(apiUrl, tls);
    const server = createHttpsServer(tls, (incoming, response) => void gateway.#forward(incoming, response));
    server.on('upgrade', (incoming, socket) => gateway.#exec(incoming, socket));
    gateway.port = await gateway.#listen(server);
    return gateway;
  }

  /** Starts a proxy that needs {@link proxyPassword}, and that leads only to {@link hiddenHost}. Returns its URL. */
  async startProxy(kind: ProxyKind): Promise<string> {
    const servers = {
      http: () => createHttpServer().on('connect', httpTunnel),
      https: () => createHttpsServer(this.#tls).on('connect', httpTunnel),
      socks5: () => createServer((socket) => void socksTunnel(socket).catch(() => socket.destroy())),
    };
    return `${kind}://robot:${encodeURIComponent(proxyPassword)}@127.0.0.1:${await this.#listen(servers[kind]())}`;
  }

  [Symbol.dispose](): void {
    this.#open.dispose();
  }

  async #listen(server: Server): Promise<number> {
    server.on('connection', (socket) => this.#open.defer(() => void socket.on('error', () => {}).destroy()));
    this.#open.defer(() => void server.close());
    await once(server.listen(0, '127.0.0.1'), 'listening');
    return (server.address() as AddressInfo).port;
  }

  #accepts({ headers }: IncomingMessage, description: string): boolean {
    if (headers.authorization !== `Bearer ${this.token}`) return false;
    this.requests.push(description);
    this.impersonated.add(headers['impersonate-user']);
    return true;
  }

  async #forward(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method = '', url = '' } = incoming;
    const description = `${url.includes('watch=') ? 'WATCH' : method} ${url.split('?')[0]}`;
    if (!this.#accepts(incoming, description)) return void response.writeHead(401).end('Unauthorized');
    const body = await text(incoming);
    const headers = { ...incoming.headers, host: this.#apiUrl.host };
    const relay = async (answer: IncomingMessage) => {
      if (method === 'POST' && answer.statusCode === 201) await this.onCreated(body);
      response.writeHead(answer.statusCode!, answer.headers).flushHeaders();
      pipeline(answer, response, () => {});
    };
    const onward = request(`${this.#apiUrl.href}${url}`, { method, headers }, (answer) => void relay(answer));
    onward.on('error', () => response.destroy()).end(body);
  }

  /** Runs the command on this machine. Source: RFC 6455, and the protocol v4.channel.k8s.io. */
  #exec(incoming: IncomingMessage, socket: Duplex): void {
    const command = new URL(incoming.url!, 'https://any').searchParams.getAll('command');
    socket.on('error', () => {});
    if (!this.#accepts(incoming, `EXEC ${command[0]}`)) return void socket.end('HTTP/1.1 401 Unauthorized\r\n\r\n');
    const key = `${incoming.headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`;
    const handshake = [
      'HTTP/1.1 101 Switching Protocols',
      'Connection: Upgrade',
      'Upgrade: websocket',
      'Sec-WebSocket-Protocol: v4.channel.k8s.io',
      `Sec-WebSocket-Accept: ${createHash('sha1').update(key).digest('base64')}`,
    ];
    socket.write(`${handshake.join('\r\n')}\r\n\r\n`);
    const fault = this.faultOf();
    if (fault === 'stall') return;
    execFile(
      fault === 'fail' ? 'false' : command[0]!,
      command.slice(1),
      { encoding: 'buffer', maxBuffer: Infinity },
      (error, stdout, stderr) => {
        const status = Buffer.from(JSON.stringify({ status: error ? 'Failure' : 'Success' }));
        socket.resume().end(Buffer.concat([frame(1, stdout), frame(2, stderr), frame(3, status)]));
      },
    );
  }
}

/** A binary WebSocket frame with a 64-bit length, whose first byte of payload is the channel. */
function frame(channel: number, data: Buffer): Buffer {
  const header = Buffer.from([0x82, 127, ...Array<number>(8).fill(0), channel]);
  header.writeBigUInt64BE(BigInt(data.length + 1), 2);
  return Buffer.concat([header, data]);
}

function splice(socket: Duplex, host: string | undefined, port: number): void {
  if (host !== hiddenHost) return void socket.destroy();
  // Do not use `pipeline`, which would drop the data that is still buffered for the client when the server closes.
  const upstream = connect(port, '127.0.0.1');
  socket.on('error', () => upstream.destroy()).pipe(upstream);
  upstream.on('error', () => socket.destroy()).pipe(socket);
}

function httpTunnel({ url = '', headers }: IncomingMessage, socket: Duplex): void {
  const isAllowed = headers['proxy-authorization'] === `Basic ${btoa(`robot:${proxyPassword}`)}`;
  if (!isAllowed) return void socket.end('HTTP/1.1 407 Proxy Authentication Required\r\n\r\n');
  socket.write('HTTP/1.1 200 OK\r\n\r\n');
  const [host, port] = url.split(':');
  splice(socket, host, Number(port));
}

/** The client sends one message at a time, and waits for the answer. Source: RFC 1928 and RFC 1929. */
async function socksTunnel(socket: Socket): Promise<void> {
  const message = async () => ((await once(socket, 'data')) as [Buffer])[0];
  await message();
  socket.write(Buffer.of(5, 2));
  const isAllowed = (await message()).toString().endsWith(proxyPassword);
  socket.write(Buffer.of(1, isAllowed ? 0 : 1));
  if (!isAllowed) return;
  const target = await message();
  socket.write(Buffer.of(5, 0, 0, 1, 0, 0, 0, 0, 0, 0));
  splice(socket, target.subarray(5, -2).toString(), target.readUInt16BE(target.length - 2));
}
