import { parseQuantity } from '@hayate/crds/quantity.ts';
import { hostnameLabel, type Node, type Pod } from '../../kube/core.ts';
import { conditionOf, maxMessageLength, statusOf } from '../conditions.ts';
import { desiredPod } from '../desired/pod.ts';
import { parseExceededQuota, parseSchedulingFailure } from '../kubernetes-messages.ts';
import type { Observed, StoredJob } from '../observe.ts';
import { scheduledMs } from '../startup.ts';
import { checkSpec } from '../stored-spec.ts';
import { isActive } from './membership.ts';

/** Decides whether deleting a job's pods can help a waiting job. When in doubt, the answer is yes. */

type PodSpec = Pod['spec'];
type Requirement = { key: string; operator: string; values?: string[] };

interface Demand {
  replicas: number;
  pod: PodSpec;
  message: string;
}

/** Caches the results of `demandOf`, which is called for every pair of competing jobs. A StoredJob is immutable. */
const demands = new WeakMap<StoredJob, Demand | undefined>();

function demandOf(stored: StoredJob): Demand | undefined {
  try {
    if (!demands.has(stored)) demands.set(stored, parseDemand(stored));
  } catch {
    // The error must not fail the reconcile of a competing job. The reconcile of `stored` itself reports the error.
    demands.set(stored, undefined);
  }
  return demands.get(stored);
}

/** Returns undefined for a job that cannot have pods. */
function parseDemand(stored: StoredJob): Demand | undefined {
  const status = statusOf(stored);
  const { spec } = checkSpec(stored, status.defaults);
  if (spec === undefined) return undefined;
  const pod = desiredPod({ name: '', namespace: '', uid: '', generation: 0, spec }, 0, 0, '').spec;
  const message = conditionOf(status, 'Running')?.message.slice(0, maxMessageLength) ?? '';
  return { replicas: spec.workers.minReplicas ?? spec.workers.replicas, pod, message };
}

/**
 * Whether the `held` pods use quota that the job `other` is waiting for. Returns false if `other` needs more than the
 * entire quota, because deleting the pods would then not help.
 */
export function holdsQuotaOf(other: StoredJob, held: readonly Pod[]): boolean {
  const demand = demandOf(other);
  if (demand === undefined) return false;
  const exceeded = parseExceededQuota(demand.message);
  if (exceeded === undefined) return true;
  const { requests, limits } = exceeded;
  if ([...requests].some(([name, amount]) => amount * demand.replicas > (limits.get(name) ?? Infinity))) return false;
  const isHeld = (name: string) =>
    held.some(({ spec }) => requestsOf(spec).has(name.replace(/^(requests|limits)\./, '')));
  return [...requests.keys()].some((name) => name === 'count/pods' || isHeld(name));
}

/**
 * Whether deleting the `held` pods could help the job `other` get scheduled. A held pod must use a resource that
 * `other` lacks, on a node where `other` can run. The cluster must also be large enough for all workers of `other`.
 */
export function holdsNodesOf(other: StoredJob, held: readonly Pod[], { podsOf, nodes }: Observed): boolean {
  const demand = demandOf(other);
  if (demand === undefined) return false;
  // Use the pending pods of `other` if it has any. Its pod template lacks the node selectors that admission adds.
  const pending = podsOf(other).filter((pod) => isActive(pod) && scheduledMs(pod) === undefined);
  const { insufficient: lacking, hasOtherConflict } = parseSchedulingFailure(demand.message);
  const lacksOnlyThese = lacking.length > 0 && !hasOtherConflict;
  const holders = held.filter(({ spec }) => !lacksOnlyThese || lacking.some((name) => requestsOf(spec).has(name)));
  // Keep one pod per distinct node selector. With Kueue's topology-aware scheduling, the selectors differ between pods.
  const wanted = [...new Map(pending.map(({ spec }) => [JSON.stringify(spec.nodeSelector), spec])).values()];
  if (wanted.length === 0) wanted.push(demand.pod);
  if (nodes === undefined) return holders.some(({ spec }) => wanted.some((pod) => mayShareNodes(pod, spec)));
  const used = [...new Set(holders.map(({ spec }) => spec.nodeName))].flatMap((name) => nodes.get(`/${name}`) ?? []);
  if (!wanted.some((pod) => used.some((node) => capacityFor(pod, node) > 0))) return false;
  const unpinned = { ...wanted[0]!, nodeSelector: demand.pod.nodeSelector ?? {} };
  let missing = demand.replicas;
  return nodes.list().some((node) => (missing -= capacityFor(unpinned, node)) <= 0);
}

/** Whether `pod` could be scheduled on a node of the job `other`, as far as their node selectors tell. */
export function mayTakeNodeOf(other: StoredJob, pod: Pod): boolean {
  const demand = demandOf(other);
  return demand !== undefined && mayShareNodes(pod.spec, demand.pod);
}

/** Whether two pods could run on the same node. Assumes that the node has the labels that the second pod selects. */
function mayShareNodes(pod: PodSpec, { nodeSelector }: PodSpec): boolean {
  const labels = nodeSelector ?? {};
  return selects(pod, (requirement) => !(requirement.key in labels) || holds(requirement, labels[requirement.key]));
}

/** Removes the node that Kueue has assigned to a pod, so that the result fits every node of the same kind. */
export function withoutPinnedNode(pod: PodSpec): PodSpec {
  const { [hostnameLabel]: _pinned, ...nodeSelector } = pod.nodeSelector ?? {};
  return { ...pod, nodeSelector };
}

/** Returns how many copies of `pod` fit on `node`, assuming that only the `tenants` pods already run there. */
export function capacityFor(pod: PodSpec, node: Node, tenants: readonly Pod[] = []): number {
  const { spec, status } = node;
  if (spec?.unschedulable || !selectsNode(pod, node)) return 0;
  const repels = (spec?.taints ?? []).some(
    (taint) =>
      taint.effect !== 'PreferNoSchedule' &&
      !pod.tolerations?.some(
        ({ key, effect, operator = 'Equal', value = '' }) =>
          (!key || key === taint.key) &&
          (!effect || effect === taint.effect) &&
          (operator !== 'Equal' || value === (taint.value ?? '')),
      ),
  );
  if (repels) return 0;
  const allocatable: Record<string, string> = { pods: '110', ...status?.allocatable };
  let capacity = Infinity;
  for (const [name, amount] of requestsOf(pod)) {
    const used = tenants.reduce((sum, tenant) => sum + (requestsOf(tenant.spec).get(name) ?? 0), 0);
    const free = Math.max(0, (parseQuantity(allocatable[name]) ?? 0) - used);
    // Add 1e-9 to correct floating-point error. For example, 0.3 / 0.1 is slightly less than 3.
    capacity = Math.min(capacity, Math.floor(free / amount + 1e-9));
    if (capacity === 0) break;
  }
  return capacity;
}

type Selectors = Pick<PodSpec, 'nodeSelector' | 'affinity'>;

export function selectsNode(selectors: Selectors, { metadata }: Node): boolean {
  const valueOf = (key: string) => (key === 'metadata.name' ? metadata.name : metadata.labels?.[key]);
  return selects(selectors, (requirement) => holds(requirement, valueOf(requirement.key)));
}

function selects({ nodeSelector, affinity }: Selectors, isMet: (requirement: Requirement) => boolean): boolean {
  const terms = affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms ?? [{}];
  return (
    requirementsOf(nodeSelector).every(isMet) &&
    terms.some((term) => (term.matchExpressions ?? []).every(isMet) && (term.matchFields ?? []).every(isMet))
  );
}

/** Caches the results of `requirementsOf`, which is called for every pair of a pod and a node. */
const selectorRequirements = new WeakMap<object, readonly Requirement[]>();

function requirementsOf(nodeSelector: PodSpec['nodeSelector']): readonly Requirement[] {
  if (!nodeSelector) return [];
  const requirements =
    selectorRequirements.get(nodeSelector) ??
    Object.entries(nodeSelector).map(([key, value]) => ({ key, operator: 'In', values: [value] }));
  selectorRequirements.set(nodeSelector, requirements);
  return requirements;
}

function holds(requirement: Requirement, value: string | undefined): boolean {
  const { operator } = requirement;
  const values = requirement.values ?? [];
  if (value === undefined) return operator === 'NotIn' || operator === 'DoesNotExist';
  if (operator === 'In' || operator === 'NotIn') return values.includes(value) === (operator === 'In');
  if (operator === 'Gt') return Number(value) > Number(values[0]);
  return operator === 'Lt' ? Number(value) < Number(values[0]) : operator === 'Exists';
}

/** Caches the results of `requestsOf`, which is called for every pair of a pod and a node. */
const podRequests = new WeakMap<PodSpec['containers'], ReadonlyMap<string, number>>();

/** Returns a pod's total resource requests, including `pods: 1`. A missing request defaults to the limit. */
function requestsOf({ containers }: PodSpec): ReadonlyMap<string, number> {
  const known = podRequests.get(containers);
  if (known !== undefined) return known;
  const sums = new Map([['pods', 1]]);
  for (const { resources } of containers) {
    for (const [name, quantity] of Object.entries({ ...resources?.limits, ...resources?.requests })) {
      const amount = parseQuantity(quantity) ?? 0;
      if (amount > 0) sums.set(name, (sums.get(name) ?? 0) + amount);
    }
  }
  podRequests.set(containers, sums);
  return sums;
}
