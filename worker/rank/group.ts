import { mergeConstants } from '../communication/calibrate.ts';
import { Coordinator, type CoordinatorOptions } from '../membership/coordinator.ts';
import { grpcLink, localLink, type OpenLink } from '../membership/dial.ts';
import type { Stop, ValidationDecision } from '../membership/generated/control.ts';
import { type Address, formatAddress, parseAddress, resolver } from '../membership/hosts.ts';
import { Member } from '../membership/member.ts';
import { protocolVersion } from '../membership/quorum.ts';
import { type Context, times } from './context.ts';
import { listenAddress } from './environment.ts';

export interface GroupHandlers {
  /** The mean over all ranks of a recent step's losses. */
  onLoss: (loss: number) => void;
  /** Returns a step that no rank will have passed when it hears of it. */
  stopStep: () => number;
  onStop: (stop: Stop) => void;
  /** On rank 0: see CoordinatorOptions. */
  judge: CoordinatorOptions['judge'];
  onValidationDecision: (judged: ValidationDecision) => void;
  onEnd: (error: unknown) => void;
}

/** This worker's place among its peers; rank 0 also coordinates them. */
export interface Group {
  member: Member;
  coordinator: Coordinator | undefined;
  /** Address of every rank, or its name where DNS knows it. */
  hosts: () => Promise<string[]>;
  close: () => Promise<void>;
}

/** Opens the control port on rank 0 and makes a member that knows how to reach it. Throws PortInUseError. */
export async function openGroup(context: Context, handlers: GroupHandlers): Promise<Group> {
  const { config, environment, clock, log } = context;
  const { uid: jobUid, attempt } = config.job;
  const startupMs = config.startupSeconds * 1000;
  const peers = config.peers.map(parseAddress);
  const rank0 = peers[0] ?? { host: environment.podIp, port: config.communication.port };
  const resolve = resolver(environment.hostsFile);
  const coordinator =
    config.rank > 0
      ? undefined
      : await Coordinator.listen({
          group: {
            jobUid,
            attempt,
            worldSize: config.worldSize,
            startByMs: clock() + startupMs,
            startupMs,
            deadMs: times.deadMs,
            mergeConstants,
          },
          ...listenAddress(environment, config.communication.port),
          heartbeatMs: times.heartbeatMs,
          helloMs: times.helloMs,
          clock,
          stopStep: handlers.stopStep,
          judge: handlers.judge,
        });
  const reach = async (signal: AbortSignal): Promise<OpenLink> => {
    if (coordinator !== undefined) return (owner) => localLink(coordinator, owner);
    const address = formatAddress(await resolve(rank0, signal));
    return (owner) => grpcLink(address, owner);
  };
  const member = new Member({
    hello: { jobUid, attempt, protocolVersion, rank: config.rank, worldSize: config.worldSize },
    reach,
    rank0: config.peers[0] ?? '',
    // Rank 0 names who is missing; it must have the time to say so.
    startupMs: startupMs + (coordinator === undefined ? 1000 : 0),
    ...times,
    onSlow: (obstacle) =>
      log.warn(
        `rank 0 at ${config.peers[0]} has not answered yet: ${obstacle}. If all pods of the job run, check that they can look up names of the cluster, and that no NetworkPolicy keeps them from connecting to each other`,
      ),
    clock,
    onLoss: handlers.onLoss,
    onStop: handlers.onStop,
    onValidationDecision: handlers.onValidationDecision,
    onEnd: handlers.onEnd,
  });
  const hosts = async () => {
    const late = AbortSignal.timeout(startupMs);
    const addressOf = async (peer: Address) =>
      environment.hostsFile === undefined ? peer.host : (await resolve(peer, late)).host;
    const workers = await Promise.all(peers.map(addressOf));
    return workers.flatMap((host) => Array.from({ length: config.processesPerWorker }, () => host));
  };
  return { member, coordinator, hosts, close: async () => await coordinator?.close(times.flushMs) };
}
