import type { IncomingMessage, ServerResponse } from 'node:http';
import { pipeline } from 'node:stream/promises';
import { type Backend, storeKey } from './backend.ts';
import { tableDocument, type View } from './describe/table.ts';
import { details, methodNotAllowed, noSuchPath, notImplemented } from './errors.ts';
import {
  type BodyReader,
  booleanParameter,
  contentType,
  objectTypes,
  parseBody,
  type ResourceTarget,
  sendJson,
  type WriteRequest,
  withTimeout,
  writeOptions,
} from './http/request.ts';
import { notInteractive } from './http/upgrade.ts';
import { isObject, type Json, type KubeObject } from './kinds/object.ts';
import { apiVersionOf, type ResourceType } from './kinds/resources.ts';
import { type LogSource, logBytes, logOptions, openLog } from './logs.ts';
import { selection } from './watch/selectors.ts';
import { planWatch, startWatch, type WatchLine, type WatchSink } from './watch/watch.ts';
import { createObject } from './write/create.ts';
import { type DeleteOptions, deleteObject, deleteOptions } from './write/delete.ts';
import {
  applyObject,
  bindPod,
  liveObject,
  patchObject,
  patchTypes,
  replaceObject,
  scaleObject,
  scaleOf,
} from './write/update.ts';

interface Reply {
  code: number;
  body: object;
}

const interactive = ['exec', 'attach', 'portforward', 'proxy'];

/** Handles a resource request. Throws the same StatusErrors as kube-apiserver. */
export async function serveResource(call: Call): Promise<void> {
  const { target, query, request } = call;
  const { type, subresource } = target;
  const method = request.method ?? 'GET';
  if (type.plural === 'pods' && subresource !== undefined && interactive.includes(subresource)) {
    throw notInteractive(subresource);
  }
  if (method === 'GET' && subresource === undefined && booleanParameter(query, 'watch'))
    return serveWatch(call, viewOf(call));
  if (method === 'GET') return target.name === undefined ? serveList(call) : serveGet(call);
  if (!type.verbs.includes('create')) throw methodNotAllowed();
  const mediaType = contentType(request);
  const body = await call.readBody(request);
  // A timeout may safely interrupt `work`, because the store commits the writes only after `work` has returned.
  const work = (): Reply => writeReply(call, method, mediaType, body);
  const reply = withTimeout(call.workMs, work, (run) => {
    call.warnings.length = 0;
    return call.backend.store.atomically(run);
  });
  sendJson(call.response, reply.code, reply.body, { warnings: call.warnings });
}

function writeReply(call: Call, method: string, mediaType: string | undefined, body: Buffer): Reply {
  const { type } = call.target;
  switch (method) {
    case 'POST':
      return postReply(call, parseBody(body, mediaType, objectTypes));
    case 'PUT':
      return putReply(call, parseBody(body, mediaType, objectTypes));
    case 'PATCH':
      return patchReply(call, mediaType ?? '', parseBody(body, mediaType ?? '', patchTypes(type)));
    case 'DELETE':
      return deleteReply(call, body.length === 0 ? undefined : parseBody(body, mediaType, objectTypes));
    default:
      throw methodNotAllowed();
  }
}

function writeRequest(call: Call): WriteRequest {
  const options = writeOptions(call.query);
  return { ...call.target, ...options, warnings: call.warnings };
}

/** Chooses between a Table, which `kubectl get` asks for, and plain JSON, which every client accepts. */
function viewOf({ target, request, query, backend }: Call): View {
  const isTable = /;\s*as=Table\b/.test(request.headers.accept ?? '');
  return { type: target.type, isTable, includeObject: query.get('includeObject'), now: backend.now() };
}

function objectReply(call: Call, code: number, object: KubeObject): Reply {
  return { code, body: objectDocument(viewOf(call), object) };
}

/** Serves a list as one consistent page. The `limit` parameter is ignored, which the Kubernetes API allows. */
function serveList(call: Call): void {
  const { backend, target, query, response } = call;
  if (query.get('resourceVersionMatch') === 'Exact') throw notImplemented('only the latest version can be listed here');
  const selected = selection(query, target.type);
  const items = backend.store.list(storeKey(target.type), target.namespace).filter(selected);
  sendJson(response, 200, listDocument(viewOf(call), items, String(backend.store.version)));
}

async function serveGet(call: Call): Promise<void> {
  const { type, subresource } = call.target;
  if (subresource === undefined || (subresource === 'status' && type.status)) {
    sendJson(call.response, 200, objectReply(call, 200, liveObject(call.backend, call.target)).body);
  } else if (subresource === 'scale' && type.scale !== undefined) {
    sendJson(call.response, 200, scaleOf(type, liveObject(call.backend, call.target)));
  } else if (subresource === 'log' && type.log === true) await serveLog(call);
  else throw noSuchPath();
}

async function serveLog(call: Call): Promise<void> {
  const { backend, target, query, response } = call;
  const reader = new AbortController();
  response.once('close', () => reader.abort());
  const pod = liveObject(backend, target);
  const options = logOptions(pod, query, backend.now(), reader.signal);
  const log = await openLog(call.logSource, pod, options);
  response.writeHead(200, { 'Content-Type': 'text/plain', 'Cache-Control': 'no-cache, private' });
  response.flushHeaders();
  await pipeline(logBytes(log, options), response);
}

function postReply(call: Call, body: Json): Reply {
  const { target, backend } = call;
  const write = writeRequest(call);
  if (target.subresource === 'binding' && target.type.plural === 'pods') {
    return { code: 201, body: bindPod(backend, write, body) };
  }
  if (target.subresource !== undefined) throw noSuchPath();
  if (target.name !== undefined) throw methodNotAllowed();
  return objectReply(call, 201, createObject(backend, write, body));
}

function putReply(call: Call, body: Json): Reply {
  const { target, backend } = call;
  if (target.name === undefined) throw methodNotAllowed();
  const write = writeRequest(call);
  if (target.subresource === 'scale') {
    return { code: 200, body: scaleObject(backend, write, { mediaType: undefined, body }) };
  }
  checkSubresource(target);
  return objectReply(call, 200, replaceObject(backend, write, body));
}

function patchReply(call: Call, mediaType: string, body: Json): Reply {
  const { target, backend, query } = call;
  if (target.name === undefined) throw methodNotAllowed();
  const write = writeRequest(call);
  if (target.subresource === 'scale') {
    if (mediaType === 'application/apply-patch+yaml')
      throw notImplemented('server-side apply of a scale is not served here; patch it');
    return { code: 200, body: scaleObject(backend, write, { mediaType, body }) };
  }
  checkSubresource(target);
  if (mediaType !== 'application/apply-patch+yaml') {
    return objectReply(call, 200, patchObject(backend, write, mediaType, body));
  }
  const { object, created } = applyObject(backend, write, body, (query.get('fieldManager') ?? '') !== '');
  return objectReply(call, created ? 201 : 200, object);
}

function checkSubresource({ type, subresource }: ResourceTarget): void {
  if (subresource !== undefined && !(subresource === 'status' && type.status)) throw noSuchPath();
}

/** For these kinds, DELETE always responds with the object instead of a Status. */
const returnsObject = ['pods', 'services', 'namespaces'];

function deleteReply(call: Call, body: Json | undefined): Reply {
  const { target, backend, query } = call;
  if (target.subresource !== undefined) throw noSuchPath();
  const options: DeleteOptions = deleteOptions(isObject(body) || body === undefined ? body : null, query);
  if (target.name === undefined) throw methodNotAllowed();
  const { object, gone } = deleteObject(backend, target, options);
  const { type } = target;
  if (!gone || (type.group === '' && returnsObject.includes(type.plural))) return objectReply(call, 200, object);
  const about = { ...details(type, object.metadata.name), uid: object.metadata.uid };
  return { code: 200, body: { kind: 'Status', apiVersion: 'v1', metadata: {}, status: 'Success', details: about } };
}

/** Flushes the headers, then streams newline-delimited JSON events until either side closes. */
function serveWatch(call: Call, view: View): void {
  const { backend, target, query, response } = call;
  const plan = planWatch(target, query);
  response.writeHead(200, {
    'Content-Type': 'application/json',
    'Cache-Control': 'no-cache, private',
    'Transfer-Encoding': 'chunked',
  });
  response.flushHeaders();
  let first = true;
  const sink: WatchSink = {
    write(line) {
      const document = watchDocument({ ...view, now: backend.now() }, line, first);
      if (line.type !== 'ERROR' && line.type !== 'BOOKMARK') first = false;
      return response.write(`${JSON.stringify(document)}\n`);
    },
    // Drop the connection if the client is not reading, since a graceful close would never complete.
    end: () => void (response.writableNeedDrain ? response.destroy() : response.end()),
  };
  const watch = startWatch(backend, target, plan, sink, call.bookmarkMs);
  response.on('drain', watch.resume);
  response.once('close', watch.stop);
}

interface Call {
  backend: Backend;
  target: ResourceTarget;
  query: URLSearchParams;
  request: IncomingMessage;
  response: ServerResponse;
  readBody: BodyReader;
  bookmarkMs: number;
  /** Time limit for the synchronous processing of one write request. */
  workMs: number;
  logSource: LogSource | undefined;
  /** Sent to the client as Warning headers, even if the request fails. */
  warnings: string[];
}

function objectDocument(view: View, object: KubeObject): object {
  return view.isTable ? listDocument(view, [object], object.metadata.resourceVersion ?? '') : object;
}

function listDocument(view: View, items: readonly KubeObject[], resourceVersion: string): object {
  const metadata = { resourceVersion };
  if (view.isTable) return tableDocument(view, items, metadata);
  return { kind: view.type.listKind, apiVersion: apiVersionOf(view.type), metadata, items };
}

/** Renders a watch event. If the client asked for a Table, only the first event includes the column definitions. */
function watchDocument(view: View, line: WatchLine, first: boolean): object {
  if (line.type === 'ERROR') return { type: 'ERROR', object: line.status };
  const isBookmark = line.type === 'BOOKMARK';
  const object = isBookmark ? bookmark(view.type, line.version, line.endsInitialEvents) : line.object;
  const document = isBookmark && view.isTable ? object : objectDocument(view, object);
  const columns = view.isTable && !first ? { columnDefinitions: null } : {};
  return { type: line.type, object: { ...document, ...columns } };
}

function bookmark(type: ResourceType, version: string, endsInitialEvents: boolean): KubeObject {
  const annotations = endsInitialEvents ? { annotations: { 'k8s.io/initial-events-end': 'true' } } : {};
  const metadata = { resourceVersion: version, creationTimestamp: null, ...annotations };
  return { kind: type.kind, apiVersion: apiVersionOf(type), metadata } as unknown as KubeObject;
}
