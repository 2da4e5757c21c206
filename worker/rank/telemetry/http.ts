import { hash, timingSafeEqual } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import { type AddressInfo, createServer as createTcpServer } from 'node:net';
import { Redactor } from '@hayate/crds/redact.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import { ConnectionRateLimit, listenBacklog } from '../../communication/auth/rate-limit.ts';
import { UnauthenticatedSockets } from '../../communication/auth/unauthenticated.ts';
import { portInUse } from '../../errors/port-in-use.ts';
import { coalesce, maxHeaderBytes, serveFirstRequest } from './flood-protection.ts';

export interface TelemetryOptions {
  host: string;
  port: number;
  /** Only a request with this token gets /status, which names the job's files, models and classes. */
  statusToken?: string | undefined;
  metrics: () => Promise<{ contentType: string; text: string }>;
  /** Defaults to always healthy. */
  healthy?: () => Promise<boolean>;
  /** Whether training has started. */
  ready: () => boolean | Promise<boolean>;
  /**
   * Returns the body of a /status response. If the result is undefined, the server responds with 404. A rank other than
   * 0 returns a body only if it has something to report about its peers, DNS or storage.
   */
  status: () => WorkerReport | undefined | Promise<WorkerReport | undefined>;
}

export interface TelemetryServer {
  port: number;
  close: () => Promise<void>;
}

/** Serves /metrics, /healthz, /readyz and /status, read-only. Throws PortInUseError. */
export async function serveTelemetry(options: TelemetryOptions): Promise<TelemetryServer> {
  const redactor = new Redactor(process.env);
  const coalesced = {
    ...options,
    metrics: coalesce(options.metrics),
    healthy: coalesce(options.healthy ?? (() => true)),
    ready: coalesce(options.ready),
    status: coalesce(async () => redactor.value(await options.status())),
  };
  const http = createServer({ maxHeaderSize: maxHeaderBytes }, (request, response) => {
    response.setHeader('connection', 'close');
    handleRequest(coalesced, request, response).catch(() => response.destroy());
  });
  const sockets = new UnauthenticatedSockets();
  const server = createTcpServer(
    { allowHalfOpen: true, noDelay: true, blockList: new ConnectionRateLimit() },
    (socket) => {
      sockets.add(socket);
      serveFirstRequest(http, socket);
    },
  );
  await once(server.listen(options.port, options.host, listenBacklog), 'listening').catch((cause: unknown) => {
    const advice = 'telemetry needs it: stop the other program or use another address';
    throw portInUse(options.host, options.port, advice, cause);
  });
  server.on('error', () => {}); // a failure to accept a connection must not end training
  return {
    port: (server.address() as AddressInfo).port,
    close: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        sockets.close();
      }),
  };
}

async function handleRequest(
  options: TelemetryOptions,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const send = (status: number, text: string, contentType = 'text/plain; charset=utf-8') => {
    response.writeHead(status, { 'content-type': contentType, 'content-length': Buffer.byteLength(text) });
    response.end(request.method === 'HEAD' ? undefined : text);
  };
  request.resume();
  if (request.method !== 'GET' && request.method !== 'HEAD') return send(405, 'only GET\n');
  const [page, query] = (request.url ?? '').split('?', 2);
  switch (page) {
    case '/metrics': {
      const { contentType, text } = await options.metrics();
      return send(200, text, contentType);
    }
    case '/healthz':
      return (await options.healthy?.()) === false ? send(503, 'a rank is not responding\n') : send(200, 'ok\n');
    case '/readyz':
      return (await options.ready()) ? send(200, 'ok\n') : send(503, 'training has not started\n');
    case '/status': {
      if (!hasToken(query, options.statusToken))
        return send(403, "/status needs ?token=TOKEN, with the job's status.credentials.statusToken\n");
      const status = await options.status();
      return status === undefined
        ? send(404, 'rank 0 serves /status\n')
        : send(200, JSON.stringify(status), 'application/json');
    }
    case undefined:
    default:
      return send(404, 'not found; try /metrics, /healthz, /readyz or, on rank 0, /status\n');
  }
}

function hasToken(query: string | undefined, expected: string | undefined): boolean {
  if (!expected) return false;
  // Compare digests, which have the equal lengths that a comparison in constant time needs.
  const digestOf = (token: string) => hash('sha256', token, 'buffer');
  return timingSafeEqual(digestOf(new URLSearchParams(query).get('token') ?? ''), digestOf(expected));
}
