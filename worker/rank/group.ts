import type { Credentials } from '@hayate/crds/credentials.ts';
import { mergeConstants } from '../communication/calibrate.ts';
import { Coordinator, type CoordinatorOptions } from '../membership/coordinator.ts';
import { grpcLink, localLink, type OpenLink } from '../membership/dial.ts';
import type { Stop, ValidationDecision } from '../membership/generated/control.ts';
import { type Address, formatAddress, parseAddress, resolver } from '../membership/hosts.ts';
import { Member } from '../membership/member.ts';
import { protocolVersion } from '../membership/quorum.ts';
import { type Context, times } from './context.ts';
import { readCredentials } from './credentials.ts';
import { listenAddress } from './environment.ts';

export interface GroupHandlers {
  /** Called with the global mean loss of a recent step. */
  onLoss: (loss: number) => void;
  /** Returns a step that no rank can pass before a stop message reaches it. */
  stopStep: () => number;
  onStop: (stop: Stop) => void;
  /** Called on rank 0 only. See CoordinatorOptions. */
  decide: CoordinatorOptions['decide'];
  onStraggler: CoordinatorOptions['onStraggler'];
  onValidationDecision: (decision: ValidationDecision) => void;
  onEnd: (error: unknown) => void;
}

/** This rank's handle to the process group. Only rank 0 has a coordinator. */
export interface Group {
  member: Member;
  credentials: Credentials;
  coordinator: Coordinator | undefined;
  /** The IP address or DNS name of each rank. */
  hosts: () => Promise<string[]>;
  close: () => Promise<void>;
}

/** Creates this rank's member and, on rank 0, starts the coordinator. Throws PortInUseError or WorkerError. */
export async function openGroup(context: Context, handlers: GroupHandlers): Promise<Group> {
  const { config, environment, clock, log } = context;
  const { uid: jobUid, attempt } = config.job;
  const startupMs = config.startupSeconds * 1000;
  const heartbeatTimeoutMs = config.communication.heartbeatTimeoutSeconds * 1000;
  const peers = config.peers.map(parseAddress);
  const rank0 = peers[0] ?? { host: environment.podIp, port: config.communication.port };
  const resolve = resolver(environment.hostsFile);
  const credentials = readCredentials(environment);
  const coordinator =
    config.rank > 0
      ? undefined
      : await Coordinator.listen({
          group: {
            jobUid,
            attempt,
            worldSize: config.worldSize,
            startDeadlineMs: clock() + startupMs,
            startupMs,
            heartbeatTimeoutMs,
            mergeConstants,
          },
          ...listenAddress(environment, config.communication.port),
          heartbeatMs: times.heartbeatMs,
          credentials,
          helloMs: times.helloMs,
          clock,
          stopStep: handlers.stopStep,
          decide: handlers.decide,
          onStraggler: handlers.onStraggler,
        });
  const reach = async (signal: AbortSignal): Promise<OpenLink> => {
    if (coordinator !== undefined) return (owner) => localLink(coordinator, owner);
    const address = formatAddress(await resolve(rank0, signal));
    return (owner) => grpcLink(address, credentials, owner);
  };
  const member = new Member({
    hello: { jobUid, attempt, protocolVersion, rank: config.rank, worldSize: config.worldSize },
    reach,
    rank0: config.peers[0] ?? '',
    // Let rank 0 time out first, since it can name the missing ranks.
    startupMs: startupMs + (coordinator === undefined ? 1000 : 0),
    ...times,
    heartbeatTimeoutMs,
    onSlow: (lastError) =>
      log.warn(
        `rank 0 at ${config.peers[0]} has not responded yet: ${lastError}. If all pods of the job are running, check that cluster DNS works and that no NetworkPolicy blocks traffic between them`,
      ),
    clock,
    onLoss: handlers.onLoss,
    onStop: handlers.onStop,
    onValidationDecision: handlers.onValidationDecision,
    onEnd: handlers.onEnd,
  });
  const hosts = async () => {
    const timeout = AbortSignal.timeout(startupMs);
    const addressOf = async (peer: Address) =>
      environment.hostsFile === undefined ? peer.host : (await resolve(peer, timeout)).host;
    const workers = await Promise.all(peers.map(addressOf));
    return workers.flatMap((host) => Array.from({ length: config.processesPerWorker }, () => host));
  };
  return { member, credentials, coordinator, hosts, close: async () => await coordinator?.close(times.flushMs) };
}
