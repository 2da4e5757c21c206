import { podSpecProblems } from '@hayate/crds/pod-template.ts';
import { requiredValue } from '../causes.ts';
import type { StatusCause } from '../errors.ts';
import { isObject, type Json, type JsonObject, jsonEqual, type KubeObject } from './object.ts';

const message =
  'Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,' +
  '`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),' +
  '`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)';

const changeable = ['activeDeadlineSeconds', 'tolerations', 'terminationGracePeriodSeconds'];

/** Rejects changes to immutable fields of a pod spec. The error message is the same as in Kubernetes 1.36. */
function podChangeCauses(next: KubeObject, old: KubeObject): StatusCause[] {
  return jsonEqual(fixedPart(next), fixedPart(old)) ? [] : [{ reason: 'FieldValueForbidden', message, field: 'spec' }];
}

function fixedPart(pod: KubeObject): JsonObject {
  const spec = pod['spec'] as Json;
  if (!isObject(spec)) return {};
  const fixed = Object.entries(spec).filter(([name]) => !changeable.includes(name));
  const { containers, initContainers } = spec;
  return {
    ...Object.fromEntries(fixed),
    containers: withoutImages(containers),
    initContainers: withoutImages(initContainers),
  };
}

function withoutImages(containers: Json | undefined): Json[] {
  if (!Array.isArray(containers)) return [];
  return containers.map((container) => (isObject(container) ? { ...container, image: null } : container));
}

const list = (value: Json | undefined): JsonObject[] => (Array.isArray(value) ? value.filter(isObject) : []);

/** Removes null fields recursively, because Kubernetes treats null as an absent field in its core kinds. */
export function withoutNulls<T extends Json>(value: T): T {
  if (Array.isArray(value)) return value.map(withoutNulls) as T;
  if (!isObject(value)) return value;
  const present = Object.entries(value).filter(([, child]) => child !== null);
  return Object.fromEntries(present.map(([field, child]) => [field, withoutNulls(child)])) as T;
}

/** Applies the Kubernetes defaults to a copy of a core object, such as a Pod. Returns other kinds unchanged. */
export function coreDefaults(object: KubeObject): KubeObject {
  const spec = isObject(object['spec']) ? object['spec'] : {};
  switch (object.kind) {
    case 'Pod':
      return {
        ...object,
        spec: podSpec(spec),
        status: { phase: 'Pending', ...(object['status'] as JsonObject | undefined) },
      };
    case 'Service':
      return {
        ...object,
        spec: serviceSpec(spec),
        status: { loadBalancer: {}, ...(object['status'] as JsonObject | undefined) },
      };
    case 'Namespace':
      return {
        ...object,
        metadata: {
          ...object.metadata,
          labels: { ...object.metadata.labels, 'kubernetes.io/metadata.name': object.metadata.name },
        },
        spec: { finalizers: ['kubernetes'] },
        status: { phase: object.metadata.deletionTimestamp === undefined ? 'Active' : 'Terminating' },
      };
    case 'Secret':
      return secret(object);
    case 'Event':
      return {
        eventTime: null,
        firstTimestamp: null,
        lastTimestamp: null,
        source: {},
        reportingComponent: '',
        reportingInstance: '',
        ...object,
      };
    default:
      return object;
  }
}

function podSpec(spec: JsonObject): JsonObject {
  return {
    restartPolicy: 'Always',
    terminationGracePeriodSeconds: 30,
    dnsPolicy: 'ClusterFirst',
    schedulerName: 'default-scheduler',
    securityContext: {},
    enableServiceLinks: true,
    ...spec,
    ...(spec['containers'] === undefined ? {} : { containers: list(spec['containers']).map(container) }),
    ...(spec['initContainers'] === undefined ? {} : { initContainers: list(spec['initContainers']).map(container) }),
  };
}

function container(value: JsonObject): JsonObject {
  const image = typeof value['image'] === 'string' ? value['image'] : '';
  const latest = !image.includes('@') && (!/:[^/]*$/.test(image) || image.endsWith(':latest'));
  return {
    imagePullPolicy: latest ? 'Always' : 'IfNotPresent',
    terminationMessagePath: '/dev/termination-log',
    terminationMessagePolicy: 'File',
    resources: {},
    ...value,
    ...(value['ports'] === undefined
      ? {}
      : { ports: list(value['ports']).map((port) => ({ protocol: 'TCP', ...port })) }),
  };
}

function serviceSpec(spec: JsonObject): JsonObject {
  const ports = list(spec['ports']).map((port) => ({
    protocol: 'TCP',
    ...(port['port'] === undefined ? {} : { targetPort: port['port'] }),
    ...port,
  }));
  return {
    type: 'ClusterIP',
    sessionAffinity: 'None',
    internalTrafficPolicy: 'Cluster',
    ipFamilies: ['IPv4'],
    ipFamilyPolicy: 'SingleStack',
    ...spec,
    ...(spec['clusterIP'] === 'None' ? { clusterIPs: ['None'] } : {}),
    ...(ports.length === 0 ? {} : { ports }),
  };
}

/** `stringData` is write-only: it is base64-encoded and merged into `data`. */
function secret(object: KubeObject): KubeObject {
  const { stringData, ...rest } = object;
  if (!isObject(stringData)) return { type: 'Opaque', ...rest };
  const encoded = Object.entries(stringData).map(([key, value]) => [
    key,
    Buffer.from(typeof value === 'string' ? value : JSON.stringify(value)).toString('base64'),
  ]);
  const data = { ...(rest['data'] as JsonObject | undefined), ...Object.fromEntries(encoded) };
  return { type: 'Opaque', ...rest, data };
}

/** Validates a Pod or an Event. Checks only for mistakes that would mislead the user if they were accepted. */
export function* coreCauses(object: KubeObject, old?: KubeObject): Generator<StatusCause> {
  const spec = isObject(object['spec']) ? object['spec'] : {};
  if (object.kind === 'Pod') {
    const containers = list(spec['containers']);
    if (containers.length === 0) yield requiredValue('spec.containers');
    for (const [index, container] of containers.entries()) {
      if (container['name'] === undefined) yield requiredValue(`spec.containers[${index}].name`);
    }
    if (old !== undefined && containers.length > 0) yield* podChangeCauses(object, old);
    if (old === undefined && containers.length > 0) {
      for (const problem of podSpecProblems(spec)) yield { reason: 'FieldValueInvalid', ...problem };
    }
  } else if (object.kind === 'Event') {
    const involved = isObject(object['involvedObject']) ? object['involvedObject'] : {};
    const namespace = involved['namespace'] ?? 'default';
    if (namespace !== object.metadata.namespace) {
      const message = `Invalid value: ${JSON.stringify(namespace)}: does not match event.namespace`;
      yield { reason: 'FieldValueInvalid', message, field: 'involvedObject.namespace' };
    }
  }
}
