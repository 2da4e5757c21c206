import { createPrivateKey, X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { type Credentials, certificateDigest, credentialsFiles, credentialsMount } from '@hayate/crds/credentials.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allocateState, type StateLayout } from '../../checkpoint/state-buffer.ts';
import { type ControlPort, openControlPort } from '../../membership/control-port.ts';
import type { Announcement } from '../../membership/generated/control.ts';
import { Announcements } from '../../membership/recovery/announcements.ts';
import { serveRecovery } from '../../membership/recovery/service.ts';
import type { Context } from '../context.ts';
import { type Environment, listenAddress } from '../environment.ts';
import { WorkerError } from '../termination.ts';
import type { LossTracker } from './loss-tracker.ts';
import { holdsSnapshots, SnapshotHolder } from './snapshot-holder.ts';

/** Everything that a rank's process keeps when the job restarts, that is, from one attempt to the next. */
export interface Retained {
  credentials: Credentials;
  /** The worker's gRPC control port. Set only in the first process of a worker pod. */
  control: ControlPort | undefined;
  announcements: Announcements;
  /** Serialized executables with their checksums, by cache key. */
  executables: Map<string, Uint8Array>;
  snapshots: SnapshotHolder | undefined;
  /** Writes the in-memory snapshot as a checkpoint. Each attempt that starts to train sets this function anew. */
  saveSnapshot?: ((context: Context) => Promise<void>) | undefined;
  /** Set on rank 0, once it has started to train. */
  losses?: LossTracker | undefined;
  /** The host buffer for the training state. Unset if an aborted attempt may still be loading state into the buffer. */
  buffer?: TrainingState | undefined;
}

/** @throws PortInUseError or WorkerError */
export async function openRetained(
  { config, environment }: Context,
  executables: Retained['executables'],
): Promise<Retained> {
  const { job, rank, replacement } = config;
  const credentials = readCredentials(environment);
  const announcements = new Announcements({
    jobUid: job.uid,
    groupAttempt: replacement?.groupAttempt ?? job.attempt,
    attempt: job.attempt,
    rank,
    rank0: replacement?.rank0,
  });
  const retained = {
    credentials,
    announcements,
    executables,
    snapshots: holdsSnapshots(config) ? new SnapshotHolder() : undefined,
  };
  // Only a pod's first process receives announcements of new attempts. The launcher relays them to the other processes.
  if (environment.process) {
    process.on('message', (announced: Announcement) => announcements.accept(announced));
    return { ...retained, control: undefined };
  }
  if (environment.process === 0) announcements.on('change', (announced) => process.send?.(announced));
  const control = await openControlPort(listenAddress(environment, config.communication.port), credentials);
  serveRecovery(control.server, { ...retained, snapshotChunks: () => retained.snapshots?.chunks ?? [] });
  return { ...retained, control };
}

/** Returns the retained state buffer or a new one. The caller must put the buffer back once it has filled it. */
export function takeBuffer(retained: Retained, layout: StateLayout): TrainingState {
  const { buffer } = retained;
  retained.buffer = undefined;
  if (buffer !== undefined) return buffer;
  // Free the buffer of an aborted attempt first, because the pod may not have the memory for two.
  collectGarbage();
  return allocateState(layout);
}

/**
 * Forces a garbage collection to free unused shared memory, such as old all-reduce buffers. V8 does not count shared
 * memory toward its heap size, so it might otherwise not collect for hours.
 */
export function collectGarbage(): void {
  setFlagsFromString('--expose-gc');
  runInNewContext('gc()');
}

/**
 * Reads the job's credentials, and checks that the certificate is the one that the operator issued. The operator cannot
 * detect a replaced Secret itself, because it has no permission to read Secrets.
 * @throws WorkerError if the credentials are missing or were replaced
 */
export function readCredentials({ credentialsDirectory: directory, certificateSha256 }: Environment): Credentials {
  if (directory === undefined) {
    const message = `${credentialsMount.variable} is not set; workers must be started by an operator of the same version`;
    throw new WorkerError({ class: 'configuration', reason: 'BadConfiguration', message });
  }
  try {
    const certificate = readFileSync(join(directory, credentialsFiles.certificate), 'utf8');
    const privateKey = readFileSync(join(directory, credentialsFiles.privateKey), 'utf8');
    if (certificateDigest(certificate) !== certificateSha256)
      throw new Error('the operator did not issue this certificate; check who can write Secrets in the namespace');
    if (!new X509Certificate(certificate).checkPrivateKey(createPrivateKey(privateKey)))
      throw new Error('the private key does not match the certificate');
    return { certificate, privateKey };
  } catch (cause) {
    const message = `invalid credentials in ${directory}: ${(cause as Error).message}`;
    throw new WorkerError({ class: 'credentials', reason: 'InvalidCredentials', message }, { cause });
  }
}
