import { setTimeout as sleep } from 'node:timers/promises';
import type * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { describeCallError, tlsChannel } from '../communication/auth/mutual-tls.ts';
import { type CoordinatorMessage, channelOptions, type MemberMessage, type Question } from './channel.ts';
import type { Coordinator } from './coordinator.ts';
import { type Chunk, ControlClient, type Hello, type Rejection } from './generated/control.ts';

export interface Link {
  send: (message: MemberMessage) => void;
  /** Copies rank 0's training state into `targets`, in order. Rejects if the total sizes differ. */
  fetchState: (hello: Hello, targets: readonly Uint8Array[]) => Promise<void>;
  ask: (hello: Hello, question: Question) => Promise<Uint8Array>;
  close: () => void;
}

export interface LinkOwner {
  onMessage: (message: CoordinatorMessage) => void;
  onClosed: (reason: string) => void;
}

export function localLink(coordinator: Coordinator, owner: LinkOwner): Link {
  const end = coordinator.accept({
    send: (message) => queueMicrotask(() => owner.onMessage(message)),
    close: () => queueMicrotask(() => owner.onClosed('rejected')),
  });
  return {
    send: end.receive,
    fetchState: () => Promise.reject(new Error('rank 0 cannot fetch state from itself')),
    ask: () => Promise.reject(new Error('rank 0 answers its own questions')),
    close: () => end.lost('ended'),
  };
}

const connectMs = 5000;
/** The size limit of an answer. The largest is an executable, which is a protocol buffer and so has this limit. */
const maxAnswerBytes = 2 ** 31;

/** Connects to rank 0 at `address` (ip:port) over mutual TLS. Calls `onClosed` on failure. */
export function grpcLink(address: string, credentials: Credentials, owner: LinkOwner): Link {
  const client = new ControlClient(address, ...tlsChannel(credentials, channelOptions));
  const call = client.join();
  let closed = false;
  const close = (reason: string) => {
    if (closed) return;
    closed = true;
    client.close();
    owner.onClosed(reason);
  };
  // Give up early, because DNS may still point to a deleted pod, and TCP's own connect timeout is two minutes.
  client.waitForReady(Date.now() + connectMs, (error) => {
    if (error) close(`no response from ${address}`);
  });
  call.on('data', ({ body }: { body: CoordinatorMessage | undefined }) => {
    if (body !== undefined) owner.onMessage(body);
  });
  call.on('end', () => close('its control connection closed'));
  call.on('error', (error: grpc.ServiceError) => close(describeCallError(error)));
  return {
    send: (body) => {
      if (!closed) call.write({ body });
    },
    fetchState: (hello, targets) => scatter(client.fetchState(hello), targets),
    ask: (hello, body) => collect(client.ask({ hello, body }), body.$case),
    close: () => {
      closed = true;
      call.end();
      client.close();
    },
  };
}

export async function scatter(call: grpc.ClientReadableStream<Chunk>, targets: readonly Uint8Array[]): Promise<void> {
  const expectedBytes = targets.reduce((sum, { length }) => sum + length, 0);
  const remaining = targets.values();
  let target: Uint8Array = new Uint8Array();
  let bytes = 0;
  for await (const { data } of call as AsyncIterable<Chunk>) {
    bytes += data.length;
    if (bytes > expectedBytes) {
      call.cancel();
      throw new Error(`the state is larger than ${expectedBytes} bytes`);
    }
    for (let at = 0; at < data.length; ) {
      if (target.length === 0) target = remaining.next().value as Uint8Array;
      const part = data.subarray(at, at + target.length);
      target.set(part);
      target = target.subarray(part.length);
      at += part.length;
    }
  }
  if (bytes < expectedBytes) throw new Error(`the state is smaller than ${expectedBytes} bytes`);
}

export async function collect(call: grpc.ClientReadableStream<Chunk>, what: string): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const { data } of call as AsyncIterable<Chunk>) {
    bytes += data.length;
    if (bytes > maxAnswerBytes) {
      call.cancel();
      throw new Error(`the ${what} is larger than ${maxAnswerBytes} bytes`);
    }
    chunks.push(data);
  }
  return Buffer.concat(chunks);
}

export type OpenLink = (owner: LinkOwner) => Link;

export interface DialOptions {
  hello: Hello;
  /** Resolves rank 0's address. It is called on every retry, because DNS may have no entry yet or an outdated entry. */
  reach: (signal: AbortSignal) => Promise<OpenLink>;
  /** How long to keep retrying if the address of rank 0 still belongs to another job or an older attempt. */
  olderAttemptMs: number;
  /** The first retry delay. The delay grows to ten times this value, to limit the load on cluster DNS. */
  retryMs: number;
  /** If the rank has not joined after this time, `onSlow` is called once with the latest error. */
  warnAfterMs: number;
  onSlow: (lastError: string) => void;
  clock: () => number;
}

type JoinResponse =
  | { kind: 'joined'; link: Link }
  | { kind: 'rejected'; rejection: Rejection }
  | { kind: 'unreachable'; reason: string };
export type DialResult = Exclude<JoinResponse, { kind: 'unreachable' }>;

/**
 * Connects to rank 0, and retries until rank 0 accepts or permanently rejects this rank. Once the rank is accepted,
 * `owner` receives all messages. If `signal` aborts, throws the latest connection error.
 */
export async function dial(options: DialOptions, owner: LinkOwner, signal: AbortSignal): Promise<DialResult> {
  const startedMs = options.clock();
  let lastError = 'its address is not known';
  const slow = setTimeout(() => options.onSlow(lastError), options.warnAfterMs);
  try {
    for (let waitMs = options.retryMs; ; waitMs = Math.min(1.5 * waitMs, 10 * options.retryMs)) {
      const response = await tryToJoin(await options.reach(signal), options.hello, owner, signal);
      if (response.kind === 'joined') return response;
      const mayRetry = options.clock() - startedMs < options.olderAttemptMs;
      if (response.kind === 'rejected' && !(response.rejection.retry && mayRetry)) return response;
      lastError = response.kind === 'rejected' ? response.rejection.reason : response.reason;
      await sleep(waitMs, undefined, { signal });
    }
  } catch (cause) {
    throw new Error(lastError, { cause });
  } finally {
    clearTimeout(slow);
  }
}

function tryToJoin(open: OpenLink, hello: Hello, owner: LinkOwner, signal: AbortSignal): Promise<JoinResponse> {
  return new Promise((resolve) => {
    let joined = false;
    const finish = (response: JoinResponse) => {
      signal.removeEventListener('abort', onAbort);
      if (response.kind !== 'joined') link.close();
      resolve(response);
    };
    const link = open({
      onMessage: (message) => {
        if (joined) return owner.onMessage(message);
        if (message.$case === 'rejection') return finish({ kind: 'rejected', rejection: message.value });
        if (message.$case !== 'welcome') return;
        joined = true;
        finish({ kind: 'joined', link });
      },
      onClosed: (reason) => (joined ? owner.onClosed(reason) : finish({ kind: 'unreachable', reason })),
    });
    const onAbort = () => finish({ kind: 'unreachable', reason: 'no response' });
    signal.addEventListener('abort', onAbort);
    link.send({ $case: 'hello', value: hello });
  });
}
