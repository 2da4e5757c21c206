import type { JobIdentity } from '../../checkpoint/identity.ts';
import { runShardTask, type ShardTask } from '../../checkpoint/read.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import type { Context } from '../context.ts';
import { type Restored, restore } from './restore.ts';
import type { ShardGroup } from './shard-group.ts';

/*
 * If the state is sharded, only rank 0 searches for a checkpoint, so that all ranks use the same checkpoint. Rank 0
 * sends the other ranks one task at a time. If any rank reports a damaged shard, rank 0 skips that checkpoint.
 */

/** Rank 0's last message: the result of its search for a checkpoint. */
interface SearchResult {
  kind: 'result';
  /** Undefined if training starts from the initial state. */
  step: number | undefined;
  /** Set if the state comes from another job. All ranks then save it immediately. */
  savesNow: boolean;
  isFrozenStored: boolean;
}

/** A task that rank 0 sends to the other ranks. `initialize` fills their shards with the state of step 0. */
type PeerTask = ShardTask | { kind: 'initialize'; refersToBase: boolean };
type Initialize = (refersToBase: boolean) => Promise<unknown>;

/**
 * Restores this rank's state. If the state is sharded, each rank other than 0 reads only its own shards. Those ranks
 * get the replicated tensors from rank 0.
 */
export async function restoreWithPeers(
  context: Context,
  { initialize, ...requirements }: Parameters<typeof restore>[1] & { initialize: Initialize },
  identity: JobIdentity,
  shards: ShardGroup | undefined,
): Promise<{ restored: Restored & { isPartial?: true }; isRestored: boolean; savesNow: boolean }> {
  const { initial } = requirements;
  if (shards !== undefined && shards.rank > 0) {
    const { step, savesNow, isFrozenStored } = await followSearch(shards, initial, initialize);
    const state = { ...initial, step: step ?? 0 };
    const restored = { state, unusable: [], storedFrozen: isFrozenStored ? [] : undefined, isPartial: true as const };
    return { restored, isRestored: step !== undefined, savesNow };
  }
  const restored = await restore(
    context,
    {
      ...requirements,
      // If the state is replicated, only rank 0 reads the program's initialWeights.
      ...(context.config.rank === 0 && {
        initialize: (refersToBase: boolean) =>
          Promise.all([initialize(refersToBase), shards && runOnPeers(shards, { kind: 'initialize', refersToBase })]),
      }),
      peers: shards?.peers,
      onPeers: shards && ((task) => runOnPeers(shards, task)),
    },
    identity,
  );
  const isRestored = restored.state !== initial;
  const savesNow = restored.otherJob !== undefined;
  const step = isRestored ? restored.state.step : undefined;
  const result: SearchResult = { kind: 'result', step, savesNow, isFrozenStored: restored.storedFrozen !== undefined };
  await shards?.allGather('restore', JSON.stringify(result));
  return { restored, isRestored, savesNow };
}

async function runOnPeers({ allGather }: ShardGroup, task: PeerTask): Promise<readonly string[]> {
  await allGather('restore', JSON.stringify(task));
  return (await allGather('restore', '')).slice(1);
}

/** Runs the tasks that rank 0 sends during its checkpoint search, reading into `buffer`. Throws StorageError. */
async function followSearch(
  { allGather, files, peers }: ShardGroup,
  buffer: TrainingState,
  initialize: Initialize,
): Promise<SearchResult> {
  for (;;) {
    const [text = ''] = await allGather('restore', '');
    const task = JSON.parse(text) as PeerTask | SearchResult;
    if (task.kind === 'result') return task;
    const result =
      task.kind === 'initialize'
        ? void (await initialize(task.refersToBase))
        : await runShardTask(task, buffer, files, peers);
    // Truncate the result, because the results of a thousand ranks must fit in one control message.
    await allGather('restore', result?.slice(0, 500) ?? '');
  }
}
