import type { KubeObject, Resource } from '../object.ts';

export const leaseResource: Resource = { group: 'coordination.k8s.io', version: 'v1', plural: 'leases' };

export interface Lease extends KubeObject {
  spec?: {
    /** Empty if the lease was released. */
    holderIdentity?: string;
    leaseDurationSeconds?: number;
    acquireTime?: string;
    renewTime?: string;
    leaseTransitions?: number;
  };
}

/** The latest version of the lease that this operator replica has read, and when it first read that version. */
export interface ObservedLease {
  lease: Lease;
  /** The time on the replica's own monotonic clock. Clocks of different machines are never compared. */
  monotonicMs: number;
}

export interface Candidate {
  identity: string;
  durationSeconds: number;
  nowMs: number;
  monotonicMs: number;
}

export interface Decision {
  seen: ObservedLease | undefined;
  /** The spec that this replica must write to acquire or renew the lease. Undefined if another replica leads. */
  spec: Required<NonNullable<Lease['spec']>> | undefined;
}

/**
 * Decides whether to acquire or renew a lease. Another replica's lease is acquired only if it was released or has
 * expired. If the Lease object is deleted, a replica that has seen the lease still waits until it would have expired.
 */
export function decide(lease: Lease | undefined, before: ObservedLease | undefined, candidate: Candidate): Decision {
  const { identity, durationSeconds, nowMs, monotonicMs } = candidate;
  const hasChanged = lease !== undefined && lease.metadata.resourceVersion !== before?.lease.metadata.resourceVersion;
  const seen = hasChanged ? { lease, monotonicMs } : before;
  const last = seen?.lease.spec ?? {};
  const isMine = last.holderIdentity === identity;
  const isFree = (last.holderIdentity ?? '') === '';
  const ageMs = monotonicMs - (seen?.monotonicMs ?? monotonicMs);
  const isExpired = ageMs >= (last.leaseDurationSeconds ?? durationSeconds) * 1000;
  if (!isMine && !isFree && !isExpired) return { seen, spec: undefined };
  const time = microTime(nowMs);
  return {
    seen,
    spec: {
      holderIdentity: identity,
      leaseDurationSeconds: durationSeconds,
      acquireTime: (isMine ? last.acquireTime : undefined) ?? time,
      renewTime: time,
      leaseTransitions: (last.leaseTransitions ?? 0) + (isMine || seen === undefined ? 0 : 1),
    },
  };
}

/** Formats a time as a Kubernetes MicroTime, which has six decimal places. */
export function microTime(nowMs: number): string {
  return new Date(nowMs).toISOString().replace('Z', '000Z');
}
