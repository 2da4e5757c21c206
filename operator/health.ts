import { once } from 'node:events';
import { createServer, type Server } from 'node:http';

export interface HealthOptions {
  host: string;
  /** 0 selects a free port. */
  port: number;
  /** The problems that /readyz reports, such as a missing CRD. Empty if this replica is ready, even as a standby. */
  readinessProblems: () => string[];
  metrics: () => Promise<{ contentType: string; text: string }>;
}

export async function serveHealth(options: HealthOptions): Promise<Server> {
  const server = createServer((request, response) => {
    void respond(request.url ?? '', options).then(({ code, contentType, text }) => {
      response.writeHead(code, { 'content-type': contentType, 'content-length': Buffer.byteLength(text) });
      response.end(request.method === 'HEAD' ? undefined : text);
    });
  });
  server.listen(options.port, options.host);
  await once(server, 'listening');
  return server;
}

async function respond(url: string, options: HealthOptions) {
  const text = (code: number, body: string) => ({
    code,
    contentType: 'text/plain; charset=utf-8',
    text: `${body}\n`,
  });
  switch (url.replace(/\?.*/s, '')) {
    case '/healthz':
      return text(200, 'ok');
    case '/readyz': {
      const why = options.readinessProblems();
      return why.length === 0 ? text(200, 'ok') : text(503, why.join('\n'));
    }
    case '/metrics':
      return options.metrics().then(
        (metrics) => ({ code: 200, ...metrics }),
        (error: unknown) => text(500, String(error)),
      );
    default:
      return text(404, 'not found; try /metrics, /healthz or /readyz');
  }
}
