import { randomUUID } from 'node:crypto';
import { availableParallelism, totalmem } from 'node:os';
import { timestamp } from '@hayate/crds/object-meta.ts';
import type { CustomResourceDefinition } from '@hayate/crds/schema/apiextensions.ts';
import type { Backend } from './backend.ts';
import { coreDefaults } from './kinds/core-kinds.ts';
import type { KubeObject } from './kinds/object.ts';
import { permanentNamespaces } from './write/delete.ts';

const nodeName = 'local';

/** Creates the default namespaces, the CRDs and one Node. `devices` maps extended resource names to device counts. */
export function createInitialObjects(
  backend: Backend,
  crds: readonly CustomResourceDefinition[],
  devices: Readonly<Record<string, number>>,
): void {
  const time = timestamp(backend.now());
  const born = (name: string) => ({ name, uid: randomUUID(), creationTimestamp: time });
  for (const name of permanentNamespaces) {
    const namespace: KubeObject = { apiVersion: 'v1', kind: 'Namespace', metadata: born(name) };
    backend.store.put('namespaces', coreDefaults(namespace));
  }
  backend.store.put('nodes', localNode(born(nodeName), time, devices));
  for (const crd of crds) {
    const { names, versions } = crd.spec;
    const condition = (type: string, reason: string) => ({ type, status: 'True', reason, lastTransitionTime: time });
    backend.store.put('customresourcedefinitions.apiextensions.k8s.io', {
      ...crd,
      metadata: { ...crd.metadata, ...born(crd.metadata.name), generation: 1 },
      status: {
        conditions: [condition('NamesAccepted', 'NoConflicts'), condition('Established', 'InitialNamesAccepted')],
        acceptedNames: names,
        storedVersions: versions.filter((version) => version.storage).map((version) => version.name),
      },
    });
  }
}

function localNode(
  metadata: KubeObject['metadata'],
  time: string,
  devices: Readonly<Record<string, number>>,
): KubeObject {
  const resources = { cpu: availableParallelism(), memory: totalmem(), ...devices };
  const capacity = Object.fromEntries(Object.entries(resources).map(([name, amount]) => [name, String(amount)]));
  const ready = {
    type: 'Ready',
    status: 'True',
    reason: 'ProcessKubelet',
    message: 'pods run as processes of this machine',
  };
  return {
    apiVersion: 'v1',
    kind: 'Node',
    metadata: { ...metadata, labels: { 'kubernetes.io/hostname': metadata.name } },
    spec: {},
    status: {
      capacity,
      allocatable: capacity,
      addresses: [{ type: 'InternalIP', address: '127.0.0.1' }],
      conditions: [{ ...ready, lastHeartbeatTime: time, lastTransitionTime: time }],
    },
  };
}
