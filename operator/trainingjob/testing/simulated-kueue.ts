import assert from 'node:assert/strict';
import {
  hasQuota,
  type KueueCaches,
  type LocalQueue,
  type PriorityClass,
  type ResourceFlavor,
  type Workload,
  workloadCondition,
} from '../../kube/kueue.ts';
import type { KubeObject } from '../../kube/object.ts';
import type { OptionalCache } from '../../kube/optional-api.ts';
import { Store } from '../../kube/store.ts';

function served<T extends KubeObject>(...objects: T[]) {
  const store = new Store<T>();
  store.replace(objects);
  return { availability: 'served' as OptionalCache['availability'], store };
}

/** Kueue's API with the LocalQueue `gpus` and at most one Workload. The test acts as Kueue's controller. */
export class SimulatedKueue implements KueueCaches {
  readonly workloads = served<Workload>();
  readonly localQueues = served<LocalQueue>({ metadata: { namespace: 'n', name: 'gpus' } });
  readonly flavors = served<ResourceFlavor>({
    metadata: { name: 'spot' },
    spec: { nodeLabels: { pool: 'spot' }, tolerations: [{ key: 'spot', operator: 'Exists' }] },
  });
  readonly workloadPriorityClasses = served<PriorityClass>({ metadata: { name: 'high' }, value: 100 });
  readonly priorityClasses = served<PriorityClass>();
  /** Called after each write of the operator. `isFollowed` is true if another is sent at once. */
  onWrite: (isFollowed: boolean) => void = () => {};
  #version = 0;

  get workload(): Workload {
    return this.workloads.store.list()[0]!;
  }

  /** Applies the operator's patches. As in the API server, one for an older version has no effect. */
  write(patch: { metadata?: { resourceVersion?: string }; spec?: object }, next?: object): void {
    if (patch.metadata?.resourceVersion !== this.workload.metadata.resourceVersion) return;
    assert.ok(!hasQuota(this.workload) || !('podSets' in (patch.spec ?? {})), 'pod sets with quota are immutable');
    this.patch(patch);
    const { resourceVersion = '' } = this.workload.metadata;
    this.onWrite(next !== undefined);
    if (next) this.write(mergePatch(next, { metadata: { resourceVersion } }) as object);
  }

  /** Applies a JSON merge patch. */
  patch(patch: object): void {
    const workload = mergePatch(this.workload, patch) as Workload;
    this.workloads.store.put({
      ...workload,
      metadata: { ...workload.metadata, resourceVersion: `${++this.#version}` },
    });
  }

  /**
   * Has no effect on a Workload that Kueue would not admit.
   * @param count the pods of a partial admission
   */
  admit(count?: number): void {
    const isOnHold = workloadCondition(this.workload, 'QuotaReserved')?.reason === 'OnHold';
    if (hasQuota(this.workload) || isOnHold || this.workload.spec.active === false) return;
    const admission = { clusterQueue: 'gpus', podSetAssignments: [{ count, flavors: { cpu: 'spot' } }] };
    this.patch({ status: { admission, conditions: [condition('QuotaReserved'), condition('Admitted')] } });
  }

  evict(reason: string): void {
    const others = (this.workload.status?.conditions ?? []).filter(({ type }) => type !== 'Evicted');
    this.patch({ status: { conditions: [...others, condition('Evicted', reason)] } });
  }

  setActive(active: boolean): void {
    this.patch({ spec: { active } });
    if (!active) this.evict('Deactivated');
  }
}

function condition(type: string, reason = type) {
  return { type, status: 'True', reason, message: reason, lastTransitionTime: '2026-01-01T00:00:00Z' };
}

function mergePatch(target: unknown, patch: unknown): unknown {
  if (typeof patch !== 'object' || patch === null || Array.isArray(patch)) return patch;
  const result = new Map(Object.entries(target ?? {}));
  for (const [field, value] of Object.entries(patch)) {
    if (value === null) result.delete(field);
    else if (value !== undefined) result.set(field, mergePatch(result.get(field), value));
  }
  return Object.fromEntries(result);
}
