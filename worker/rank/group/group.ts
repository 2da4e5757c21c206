import { setTimeout as sleep } from 'node:timers/promises';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { mergeConstants } from '../../communication/calibrate.ts';
import { type Address, formatAddress } from '../../communication/transport/connector.ts';
import { ownBuild } from '../../membership/build.ts';
import { Coordinator, type CoordinatorOptions } from '../../membership/coordinator.ts';
import { grpcLink, localLink, type OpenLink } from '../../membership/dial.ts';
import { localAddressFor, parseAddress, resolver } from '../../membership/hosts.ts';
import { Member, type MemberOptions } from '../../membership/member.ts';
import { heartbeatIntervalMs, protocolVersion } from '../../membership/quorum.ts';
import { type Context, times } from '../context.ts';
import { LinkCheck } from '../fabric/link-check.ts';
import { type Announcer, announce } from './announce.ts';
import type { Retained } from './retained.ts';

/** Callbacks for events of the process group. The `CoordinatorHandlers` are called only on rank 0. */
export type GroupHandlers = CoordinatorHandlers &
  Partial<Pick<Announcer, 'onReachability'>> &
  Pick<
    MemberOptions,
    'startup' | 'onLoss' | 'prepareStop' | 'waitsInCollective' | 'onStop' | 'onValidationDecision' | 'onEnd'
  >;

type CoordinatorHandlers = Omit<CoordinatorOptions, 'group' | 'heartbeatMs' | 'helloMs' | 'clock'>;

/** This rank's handle to the process group. Only rank 0 has a coordinator. */
export interface Group {
  member: Member;
  credentials: Credentials;
  coordinator: Coordinator | undefined;
  links: LinkCheck;
  /** This rank's IP address, once it has joined. Undefined on rank 0. */
  host: () => Promise<string | undefined>;
  /** The `ip:port` of rank 0, once this rank has found it. Undefined on rank 0 itself. */
  rank0: () => string | undefined;
  close: () => void;
}

/** Creates this rank's connection to the process group. On rank 0, it also creates the group's coordinator. */
export function openGroup(context: Context, retained: Retained, handlers: GroupHandlers): Group {
  const { config, environment, clock, log } = context;
  const { uid: jobUid, attempt } = config.job;
  const startupMs = config.startupSeconds * 1000;
  const heartbeatTimeoutMs = config.communication.heartbeatTimeoutSeconds * 1000;
  const heartbeatMs = heartbeatIntervalMs(config.worldSize, heartbeatTimeoutMs);
  const { credentials, control } = retained;
  const origin = { build: ownBuild(), node: environment.node };
  const coordinator =
    config.rank > 0 || control === undefined
      ? undefined
      : new Coordinator(control.server, {
          group: {
            ...origin,
            jobUid,
            attempt,
            worldSize: config.worldSize,
            startDeadlineMs: clock() + startupMs,
            startupMs,
            heartbeatTimeoutMs,
            mergeConstants,
          },
          heartbeatMs,
          helloMs: times.helloMs,
          clock,
          ...handlers,
        });
  const resolve = resolver(environment.hostsFile, (problem) => context.outages?.record('DNS', problem));
  let rank0: Address | undefined;
  const reach = async (signal: AbortSignal): Promise<OpenLink> => {
    if (coordinator !== undefined) return (owner) => localLink(coordinator, owner);
    rank0 = await findRank0(context, retained, resolve, signal);
    context.outages?.record('DNS', undefined);
    const address = formatAddress(rank0);
    return (owner) => grpcLink(address, credentials, owner);
  };
  const links = new LinkCheck(config, context.fabric);
  const member = new Member({
    hello: { jobUid, attempt, protocolVersion, rank: config.rank, worldSize: config.worldSize, ...origin },
    reach,
    rank0: config.peers[0] ?? '',
    // Let rank 0 time out first, since it can name the missing ranks.
    startupMs: startupMs + (coordinator === undefined ? 1000 : 0),
    ...times,
    heartbeatMs,
    heartbeatTimeoutMs,
    onSlow: (lastError) =>
      log.warn(
        `rank 0 at ${config.peers[0]} has not responded yet: ${lastError}. If all pods of the job are running, check that cluster DNS works and that no NetworkPolicy blocks traffic between them`,
      ),
    checkLinks: () => links.run(),
    clock,
    ...handlers,
  });
  const closed = new AbortController();
  void announceAttempt(context, retained, { coordinator, member, handlers }, closed.signal);
  return {
    member,
    credentials,
    coordinator,
    links,
    host: async () => rank0 && (await localAddressFor(rank0, environment.podIp)),
    rank0: () => rank0 && formatAddress(rank0),
    close: () => {
      closed.abort();
      coordinator?.close();
    },
  };
}

/**
 * Finds rank 0's address, normally through DNS. If some of the job's pods were replaced, DNS may be stale. In that
 * case, the function instead waits for another worker to announce the address.
 */
async function findRank0(
  { config }: Context,
  { announcements }: Retained,
  resolve: ReturnType<typeof resolver>,
  signal: AbortSignal,
): Promise<Address> {
  const usesDns = () =>
    announcements.latest.groupAttempt === config.job.attempt && announcements.latest.rank0 === undefined;
  // Back off: rank 0 may stay unscheduled for a long time, and each lookup costs several DNS queries.
  for (let waitMs = times.retryMs; usesDns(); waitMs = Math.min(1.5 * waitMs, 1000)) {
    const address = await resolve(parseAddress(config.peers[0] ?? ''));
    if (address !== undefined) return address;
    await sleep(waitMs, undefined, { signal });
  }
  const { rank0 = '' } = await announcements.waitFor((latest) => latest.rank0 !== undefined, signal);
  return parseAddress(rank0);
}

/**
 * Calls other workers to tell them about this attempt. There are three cases:
 * - A replacement pod calls the pods that kept running.
 * - In a new group, rank 0 calls the workers that have not joined, because their DNS lookup of rank 0 may be stale.
 * - A worker that has not joined calls rank 0 and one neighbor, to find out whose network is broken.
 */
async function announceAttempt(
  { config, environment }: Context,
  { credentials, announcements, control }: Retained,
  { coordinator, member, handlers }: Pick<Group, 'coordinator' | 'member'> & { handlers: GroupHandlers },
  signal: AbortSignal,
): Promise<void> {
  const { job, rank, replacement, processesPerWorker } = config;
  if (control === undefined) return;
  const announcer = {
    credentials,
    announcements,
    own: { ...announcements.latest, attempt: job.attempt, rank, rank0: replacement?.rank0 },
    coordinator: coordinator && { host: environment.podIp, port: control.port },
    resolve: resolver(environment.hostsFile),
    onReachability: handlers.onReachability ?? (() => {}),
  };
  if (replacement !== undefined) return await announce(announcer, replacement.survivors.map(parseAddress), signal);
  if (announcer.own.groupAttempt !== job.attempt) return;
  if (coordinator !== undefined) {
    await sleep(times.announceAfterMs);
    const isLate = (worker: number) => !coordinator.hasJoined(worker * processesPerWorker);
    return await announce(announcer, config.peers.map(parseAddress), signal, isLate);
  }
  await sleep(times.callNeighborAfterMs, undefined, { ref: false });
  const worker = rank / processesPerWorker;
  const neighbor = (worker % (config.peers.length - 1)) + 1;
  const peers = config.peers.filter((_, index) => index === 0 || (index === neighbor && index !== worker));
  await announce(announcer, peers.map(parseAddress), signal, () => !member.hasJoined);
}
