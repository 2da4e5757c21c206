import type { ServerResponse } from 'node:http';
import { StatusError } from '../errors.ts';

/** Limit on the total characters of a response's warnings, as in kube-apiserver. */
const maxWarnings = 4096;

/** Formats Warning header values. They are reduced to printable ASCII, because field names are user input. */
function warningHeaders(warnings: readonly string[]): string[] {
  let left = maxWarnings;
  return warnings.flatMap((text) => {
    const shown = text.slice(0, left);
    left -= shown.length;
    const printable = shown.replaceAll(/[^ -~]/g, '?').replaceAll(/["\\]/g, '\\$&');
    return printable === '' ? [] : [`299 - "${printable}"`];
  });
}

/** Sends a JSON response with one Warning header per warning. */
export function sendJson(
  response: ServerResponse,
  code: number,
  body: object,
  options: { warnings?: readonly string[]; retryAfterSeconds?: number | undefined } = {},
): void {
  const warnings = warningHeaders(options.warnings ?? []);
  const bytes = Buffer.from(JSON.stringify(body));
  response.writeHead(code, {
    'Content-Type': 'application/json',
    'Content-Length': bytes.length,
    'Cache-Control': 'no-cache, private',
    ...(warnings.length === 0 ? {} : { Warning: warnings }),
    ...(options.retryAfterSeconds === undefined ? {} : { 'Retry-After': options.retryAfterSeconds }),
  });
  response.end(bytes);
}

export function sendText(response: ServerResponse, code: number, text: string): void {
  response.writeHead(code, { 'Content-Type': 'text/plain; charset=utf-8', 'Content-Length': Buffer.byteLength(text) });
  response.end(text);
}

/** Sends an error response. Anything other than a {@link StatusError} becomes a 500 and is passed to `report`. */
export function sendError(
  response: ServerResponse,
  error: unknown,
  warnings: readonly string[],
  report: (error: unknown) => void,
): void {
  // Send nothing if the client has disconnected. A response destroyed by a stream error has `errored` set instead.
  if (response.destroyed && response.errored !== error) return;
  if (!(error instanceof StatusError)) report(error);
  const message = `Internal error occurred: ${error instanceof Error ? error.message : String(error)}`;
  const status = error instanceof StatusError ? error : new StatusError(500, 'InternalError', message);
  if (response.headersSent) response.destroy();
  else {
    const { retryAfterSeconds } = status.details ?? {};
    sendJson(response, status.code, status.toStatus(), { warnings, retryAfterSeconds });
  }
}
