import type { IncomingMessage, ServerResponse } from 'node:http';
import type { Backend } from './backend.ts';
import type { BodyReader } from './http/body.ts';
import type { ResourceTarget } from './http/request.ts';
import type { LogSource } from './logs.ts';
import type { LastList } from './watch/last-list.ts';

/** One request on a resource, as far as every verb needs it. */
export interface Call {
  backend: Backend;
  target: ResourceTarget;
  query: URLSearchParams;
  request: IncomingMessage;
  response: ServerResponse;
  readBody: BodyReader;
  bookmarkMs: number;
  /** Longest work on this thread for one request. */
  workMs: number;
  logSource: LogSource | undefined;
  lastList: LastList;
  /** Warnings for the client. Each is sent as a header, also with an error. */
  warnings: string[];
}
