/** Connects to an API server through the `proxy-url` of a kubeconfig. Requests and exec share this code. */
import { once } from 'node:events';
import { type IncomingMessage, request } from 'node:http';
import { isIPv6, type Socket } from 'node:net';
import { unescape as percentDecode } from 'node:querystring';
import { promisify } from 'node:util';
import { SocksClient } from 'socks';
import { buildConnector } from 'undici';
import type { TlsOptions } from './login.ts';

/** The timeout of each stage of a connection: reaching the proxy, opening the tunnel, and the TLS handshake. */
export const connectTimeoutMs = 10_000;

const defaultPorts: Readonly<Record<string, number>> = { 'http:': 80, 'https:': 443, 'socks5:': 1080 };

/**
 * Opens a connection to `server` for HTTP/1.1. The proxy resolves the server's name. As with kubectl, an `https` proxy
 * is verified with the cluster's own TLS options. No error contains the proxy's password.
 * @param proxyUrl an `http`, `https` or `socks5` URL, or undefined for a direct connection
 */
export async function connectTo(server: string, proxyUrl: string | undefined, tls: TlsOptions): Promise<Socket> {
  const target = new URL(server);
  if (proxyUrl === undefined) return await connect(target, tls);
  const proxy = new URL(proxyUrl);
  const tunnel = await openTunnel(proxy, target, tls).catch((cause: NodeJS.ErrnoException) => {
    throw new Error(`the proxy ${proxy.host} opened no tunnel: ${cause.message || cause.code}`);
  });
  return target.protocol === 'https:' ? await connect(target, tls, tunnel) : tunnel;
}

async function openTunnel(proxy: URL, target: URL, tls: TlsOptions): Promise<Socket> {
  const socket = await connect(proxy, tls);
  try {
    return await (proxy.protocol === 'socks5:' ? socksTunnel : httpTunnel)(socket, proxy, target);
  } catch (error) {
    socket.destroy();
    throw error;
  }
}

/** Uses TLS if the URL is an `https` URL. `tunnel` is a connection that already leads to the URL's host. */
async function connect(url: URL, tls: TlsOptions, tunnel?: Socket): Promise<Socket> {
  const { host, port } = addressOf(url);
  const connector = buildConnector({
    ...(url.protocol === 'https:' && tls),
    timeout: connectTimeoutMs,
    allowH2: false,
  });
  const address = { protocol: url.protocol, host: url.host, hostname: host, port: String(port) };
  const socket = await promisify(connector)({ ...address, ...(tunnel && { httpSocket: tunnel }) });
  return socket!;
}

/** Source: RFC 9110, section 9.3.6. */
async function httpTunnel(socket: Socket, proxy: URL, target: URL): Promise<Socket> {
  const authority = `${target.hostname}:${addressOf(target).port}`;
  const userinfo = Buffer.from(`${percentDecode(proxy.username)}:${percentDecode(proxy.password)}`);
  const authorization = proxy.username !== '' && { 'proxy-authorization': `Basic ${userinfo.toString('base64')}` };
  const connecting = request({
    method: 'CONNECT',
    path: authority,
    headers: { host: authority, ...authorization },
    createConnection: () => socket,
  });
  const timer = setTimeout(() => connecting.destroy(new Error('it did not answer')), connectTimeoutMs);
  const answer = once(connecting.end(), 'connect').finally(() => clearTimeout(timer));
  const [{ statusCode, statusMessage }] = (await answer) as [IncomingMessage];
  if (statusCode !== 200) throw new Error(`it answered ${statusCode} ${statusMessage}`);
  return socket;
}

async function socksTunnel(socket: Socket, proxy: URL, target: URL): Promise<Socket> {
  const login = { userId: percentDecode(proxy.username), password: percentDecode(proxy.password) };
  const established = await SocksClient.createConnection({
    command: 'connect',
    existing_socket: socket,
    proxy: { type: 5, ...addressOf(proxy), ...login },
    destination: addressOf(target),
    timeout: connectTimeoutMs,
  });
  return established.socket;
}

function addressOf({ protocol, hostname, port }: URL): { host: string; port: number } {
  const unbracketed = hostname.slice(1, -1);
  return { host: isIPv6(unbracketed) ? unbracketed : hostname, port: Number(port || defaultPorts[protocol]) };
}
