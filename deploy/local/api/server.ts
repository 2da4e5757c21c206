import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Duplex } from 'node:stream';
import type { CustomResourceDefinition } from '@hayate/crds/schema/apiextensions.ts';
import { admittedPath } from './access.ts';
import type { Backend } from './backend.ts';
import { startCollector } from './collector.ts';
import { noSuchPath } from './errors.ts';
import { boundConnections, type ConnectionLimits } from './http/connections.ts';
import { bodyReader, resourceTarget, sendError, sendJson, sendText, serverDocuments } from './http/request.ts';
import { rejectUpgrade } from './http/upgrade.ts';
import { createInitialObjects } from './initial-objects.ts';
import { resourceTypes } from './kinds/resources.ts';
import type { LogSource } from './logs.ts';
import { serveResource } from './resource-routes.ts';
import { Store, type StoreLimits } from './store.ts';

export { kubeconfig, writeKubeconfig } from './kubeconfig.ts';

export interface EmbeddedApi {
  /** Base address for clients, secret included: http://127.0.0.1:PORT/SECRET. */
  readonly url: string;
  readonly port: number;
  setLogSource(source: LogSource): void;
  /** Closes all watches and connections, frees the port, and discards all objects. */
  close(): Promise<void>;
}

export interface ApiLimits extends StoreLimits, ConnectionLimits {
  /** The time limit for a request's synchronous work, which blocks the operator and kubelet that share this process. */
  workMs: number;
  bookmarkMs: number;
  eventTtlMs: number;
}

const defaultLimits: ApiLimits = {
  logEvents: 5000,
  logBytes: 64 * 1024 * 1024,
  storedBytes: 256 * 1024 * 1024,
  unauthenticated: 500,
  clients: 1000,
  unreadBytes: 256 * 1024 * 1024,
  workMs: 2000,
  bookmarkMs: 60_000,
  eventTtlMs: 3_600_000,
};

/** `kubectl auth can-i` and the operator post access reviews here. There is no RBAC, so every action is allowed. */
const reviewPath = '/apis/authorization.k8s.io/v1/selfsubjectaccessreviews';
const allowed = { apiVersion: 'authorization.k8s.io/v1', kind: 'SelfSubjectAccessReview', status: { allowed: true } };

/**
 * Starts an in-memory Kubernetes API server over HTTP on loopback, protected by a random secret in the path. It picks a
 * free port by default. If it cannot listen, it rejects with Node's error, such as EADDRINUSE.
 */
export async function startEmbeddedApi(options: {
  port?: number;
  crds: readonly CustomResourceDefinition[];
  now: () => Date;
  limits?: Partial<ApiLimits>;
  /** The node's capacity of each extended resource, such as `nvidia.com/gpu`. */
  devices?: Readonly<Record<string, number>>;
  /** Admission warnings for a newly created object. kubectl prints them. */
  warningsOf?: Backend['warningsOf'];
}): Promise<EmbeddedApi> {
  const { crds, now, devices = {}, warningsOf = () => [] } = options;
  const limits = { ...defaultLimits, ...options.limits };
  const backend: Backend = { store: new Store(now().getTime(), limits), types: resourceTypes(crds), now, warningsOf };
  createInitialObjects(backend, crds, devices);
  const secret = randomBytes(24).toString('base64url');
  const documents = serverDocuments(backend.types);
  const readBody = bodyReader();
  let logSource: LogSource | undefined;

  const serve = async (
    request: IncomingMessage,
    response: ServerResponse,
    port: number,
    warnings: string[],
  ): Promise<void> => {
    const [rawPath, rawQuery] = split(request.url ?? '/');
    const path = admittedPath(rawPath, request.headers, secret, port);
    if (!admitted(request, response)) return;
    const query = new URLSearchParams(rawQuery);
    if (/^\/(?:healthz|livez|readyz)(?:\/|$)/.test(path)) return sendText(response, 200, 'ok');
    const document = request.method === 'GET' ? documents.get(path.replace(/\/$/, '')) : undefined;
    if (document !== undefined) return sendJson(response, 200, document);
    if (request.method === 'POST' && path === reviewPath) return sendJson(response, 201, allowed);
    const target = resourceTarget(path, backend.types);
    if (target === undefined) throw noSuchPath();
    await serveResource({
      backend,
      target,
      query,
      request,
      response,
      readBody,
      bookmarkMs: limits.bookmarkMs,
      workMs: limits.workMs,
      logSource,
      warnings,
    });
  };

  const server = createServer({ keepAliveTimeout: 120_000, headersTimeout: 10_000, requestTimeout: 60_000 });
  const admitted = boundConnections(server, limits);
  await once(server.listen(options.port ?? 0, '127.0.0.1'), 'listening');
  const { port } = server.address() as AddressInfo;
  // Internal errors are bugs, so print them in addition to responding with 500.
  const report = (error: unknown): void => process.emitWarning(error instanceof Error ? error : String(error));
  server.on('request', (request: IncomingMessage, response: ServerResponse) => {
    const warnings: string[] = [];
    serve(request, response, port, warnings).catch((error: unknown) => sendError(response, error, warnings, report));
  });
  server.on('upgrade', (request: IncomingMessage, socket: Duplex) => rejectUpgrade(request, socket, secret, port));
  const stopCollector = startCollector(backend);
  const stopForgetting = expireEvents(backend, limits.eventTtlMs);

  return {
    url: `http://127.0.0.1:${port}/${secret}`,
    port,
    setLogSource: (source) => {
      logSource = source;
    },
    close: async () => {
      stopCollector();
      stopForgetting();
      const closed = new Promise((resolve) => server.close(resolve));
      server.closeAllConnections();
      await closed;
    },
  };
}

function split(url: string): [path: string, query: string] {
  const at = url.indexOf('?');
  return at < 0 ? [url, ''] : [url.slice(0, at), url.slice(at + 1)];
}

/** Beyond this count, the oldest events are deleted. */
const maxEvents = 5000;
const sweepMs = 30_000;

/** Periodically deletes expired and excess events. Returns a function that stops the timer. */
function expireEvents(backend: Backend, ttlMs: number): () => void {
  const sweep = (): void => {
    const events = backend.store.list('events').map((event) => {
      return { event, bornMs: Date.parse(event.metadata.creationTimestamp ?? '') };
    });
    const limit = backend.now().getTime() - ttlMs;
    events
      .sort((a, b) => b.bornMs - a.bornMs)
      .forEach(({ event, bornMs }, index) => {
        if (index >= maxEvents || bornMs < limit) backend.store.remove('events', event);
      });
  };
  const timer = setInterval(sweep, Math.min(sweepMs, ttlMs));
  timer.unref();
  return () => clearInterval(timer);
}
