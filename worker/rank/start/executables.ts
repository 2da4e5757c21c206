import { openExecutableCache, verifyChecksum, withChecksum } from '../../compile/executable-cache.ts';
import type { ExecutableStore } from '../../engine/engine.ts';
import { joinLocation } from '../../io/storage/location.ts';
import type { Member } from '../../membership/member.ts';
import type { RecoveryPeer } from '../../membership/recovery/service.ts';
import type { Context } from '../context.ts';
import { checkpointDirectory } from '../state/restore.ts';

/*
 * Only rank 0 compiles a job's executables, and it caches them. The other ranks fetch the executables from rank 0. Each
 * `ExecutableStore` lives on the main thread, which stays responsive while the compute thread is blocked.
 */

/** Returns the directory of the job's compilation cache. By default, it is inside the job's checkpoint directory. */
export function cacheDirectory(context: Pick<Context, 'config' | 'environment'>): string {
  const { config, environment } = context;
  return environment.localCompilationCache ?? joinLocation(checkpointDirectory(context), config.job.uid, 'executables');
}

/**
 * Wraps `store` with the in-memory cache `entries`, which holds each executable with its checksum. Later attempts and
 * other ranks can then get the executables even if `store` is not writable.
 */
export function withMemoryCache(
  entries: Map<string, Uint8Array>,
  store: Promise<ExecutableStore | undefined>,
): ExecutableStore {
  return {
    async get(key) {
      const entry = entries.get(key);
      if (entry !== undefined) return verifyChecksum(key, entry);
      const executable = await (await store)?.get(key);
      if (executable !== undefined) entries.set(key, withChecksum(key, executable));
      return executable;
    },
    async put(key, executable) {
      entries.set(key, withChecksum(key, executable));
      await (await store)?.put(key, executable);
    },
  };
}

/**
 * Opens rank 0's executable store.
 * @param survivor a peer to ask on a cache miss, since the cache may have been lost with rank 0's previous pod
 */
export function openRank0Store(
  directory: string,
  warn: (message: string) => void,
  survivor?: Pick<RecoveryPeer, 'fetchExecutable'>,
): ExecutableStore {
  const cache = openExecutableCache(directory, warn);
  let peer = survivor;
  const fetch = async (key: string) => {
    const entry = await peer?.fetchExecutable(key).catch(() => undefined);
    if (entry === undefined) peer = undefined;
    return entry?.length ? verifyChecksum(key, entry) : undefined;
  };
  return {
    get: async (key) => (await cache.get(key)) ?? (await fetch(key)),
    put: (key, executable) => cache.put(key, executable),
  };
}

/**
 * Opens the executable store of any rank other than rank 0. The store fetches executables from rank 0. If rank 0 cannot
 * provide an executable, this rank compiles the executable itself.
 */
export function openPeerStore(member: Member, warn: (message: string) => void): ExecutableStore {
  return {
    async get(key) {
      try {
        const entry = await member.ask({ $case: 'executable', value: key });
        if (entry.length === 0) return undefined;
        const executable = verifyChecksum(key, entry);
        if (executable === undefined) warn('an executable from rank 0 is corrupt, so this rank compiles it');
        return executable;
      } catch {
        // Treat a failure as a miss. If rank 0 was lost, `member` reports that separately.
        return undefined;
      }
    },
    put: async () => {},
  };
}
