import { get, type IncomingMessage } from 'node:http';

export interface TelemetryRequest {
  host: string;
  port: number;
  path: string;
  /** Timeout for the whole response. */
  timeoutMs: number;
  /** Maximum size of the response. Unlimited by default. */
  maxBytes?: number;
}

/**
 * Requests a page from a worker, never through a proxy. It avoids `fetch`, which uses a proxy if `NODE_USE_ENV_PROXY`
 * is set, and which allocates a connection pool for each worker.
 * @returns undefined if there is no complete response, which is normal while a worker starts or stops
 */
export async function requestTelemetry({
  timeoutMs,
  maxBytes = Infinity,
  ...target
}: TelemetryRequest): Promise<{ status: number; body: string } | undefined> {
  try {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      get({ ...target, agent: false, signal: AbortSignal.timeout(timeoutMs) }, resolve).on('error', reject);
    });
    const chunks: Buffer[] = [];
    let bytes = 0;
    for await (const chunk of response as AsyncIterable<Buffer>) {
      bytes += chunk.length;
      if (bytes > maxBytes) return undefined;
      chunks.push(chunk);
    }
    return { status: response.statusCode ?? 0, body: Buffer.concat(chunks).toString() };
  } catch {
    return undefined;
  }
}
