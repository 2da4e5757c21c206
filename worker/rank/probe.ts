/**
 * The work of a probe pod, which tests whether its node reaches a service. The operator compares the results of
 * several nodes, in operator/trainingjob/phases/probes.ts.
 */
import { CONNREFUSED, Resolver, TIMEOUT } from 'node:dns/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import { serviceUnavailable } from '@hayate/crds/waiting.ts';
import { textOf } from '../errors/program-error.ts';
import type { Termination } from '../errors/termination.ts';
import { isTransientStatus, TimedRequests } from '../io/storage/http-file.ts';
import { isS3 } from '../io/storage/location.ts';
import { openStorage } from '../io/storage/open-storage.ts';
import { S3Error } from '../io/storage/s3-client.ts';

const requestCount = 3;
const pauseMs = 500;

/**
 * Sends a few requests to an HTTP or S3 URL, or queries for the name in a `dns://` URL. A refusal, such as access
 * denied or an unknown name, counts as an answer.
 * @returns undefined if all requests got an answer, and a termination of the class `dataUnavailable` if none did. Mixed
 *   results prove nothing about the node, and have the class `unknown`.
 */
export async function probe(url: string, timeoutMs = 4000): Promise<Termination | undefined> {
  const problems: string[] = [];
  for (let request = 0; request < requestCount; request++) {
    if (request > 0) await sleep(pauseMs);
    await send(url, timeoutMs).catch((error: unknown) => problems.push(textOf(error)));
  }
  if (problems.length === 0) return undefined;
  const message = `${problems.length} of ${requestCount} requests to ${url} got no answer: ${problems.at(-1)}`;
  const hasAnyAnswer = problems.length < requestCount;
  return { class: hasAnyAnswer ? 'unknown' : 'dataUnavailable', reason: serviceUnavailable, message };
}

function send(url: string, timeoutMs: number): Promise<void> {
  if (url.startsWith('dns://')) return queryDns(url, timeoutMs);
  return isS3(url) ? requestS3(url, timeoutMs) : requestHttp(url, timeoutMs);
}

async function queryDns(url: string, timeoutMs: number): Promise<void> {
  try {
    await new Resolver({ timeout: timeoutMs, tries: 1 }).resolve4(new URL(url).hostname);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    // Every other error is a response. A cluster's DNS server may refuse a name that lacks the cluster's domain.
    if (code === TIMEOUT || code === CONNREFUSED) throw error;
  }
}

async function requestS3(url: string, timeoutMs: number): Promise<void> {
  try {
    await openStorage({ timeoutMs: () => timeoutMs }).stat(url);
  } catch (error) {
    // Without a status, the request has not reached S3. For example, the node's credentials agent may be down.
    const isRefusal = error instanceof S3Error && !error.isTransient && error.status !== undefined;
    if (!isRefusal) throw error;
  }
}

async function requestHttp(url: string, timeoutMs: number): Promise<void> {
  using requests = new TimedRequests(timeoutMs);
  const { status } = await requests.get(new URL(url), { range: 'bytes=0-0' });
  if (isTransientStatus(status)) throw new Error(`HTTP ${status}`);
}
