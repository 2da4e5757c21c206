import { apiVersionOf, type ResourceType } from '../kinds/resources.ts';

interface Kind {
  group: string;
  version: string;
  kind: string;
}

interface Subresource {
  name: string;
  verbs: string[];
  kind: Kind;
}

const kindOf = ({ group, version, kind }: ResourceType): Kind => ({ group, version, kind });

function subresources(type: ResourceType): Subresource[] {
  const verbs = ['get', 'patch', 'update'];
  const all: Subresource[] = [];
  if (type.log === true) all.push({ name: 'log', verbs: ['get'], kind: kindOf(type) });
  if (type.scale !== undefined)
    all.push({ name: 'scale', verbs, kind: { group: 'autoscaling', version: 'v1', kind: 'Scale' } });
  if (type.status) all.push({ name: 'status', verbs, kind: kindOf(type) });
  return all;
}

export function groupVersions(types: readonly ResourceType[]): { group: string; version: string }[] {
  const seen = new Map(types.map(({ group, version }) => [`${group}/${version}`, { group, version }]));
  return [...seen.values()];
}

/** The Kubernetes minor version that this server reports. Clients warn if it is far from their own version. */
const minor = 36;

/** Response for /version. The `+hayate` suffix shows that the server is not a real kube-apiserver. */
export const serverVersion = { major: '1', minor: String(minor), gitVersion: `v1.${minor}.0+hayate` };

/** Response for /api. Aggregated discovery is not served, and clients fall back to this older format. */
export function coreVersions(): object {
  return { kind: 'APIVersions', versions: ['v1'], serverAddressByClientCIDRs: [] };
}

/** Response for /apis. */
export function groupList(types: readonly ResourceType[]): object {
  const groups = [...new Set(types.map((type) => type.group))].filter((group) => group !== '');
  return { kind: 'APIGroupList', apiVersion: 'v1', groups: groups.map((group) => groupEntry(types, group)) };
}

function groupEntry(types: readonly ResourceType[], group: string): object {
  const own = types.filter((type) => type.group === group);
  const versions = groupVersions(own).map((gv) => ({ groupVersion: apiVersionOf(gv), version: gv.version }));
  return { name: group, versions, preferredVersion: versions[0] };
}

/** Response for /api/v1 and /apis/GROUP/VERSION, or undefined if the version is not served. */
export function resourceList(types: readonly ResourceType[], groupVersion: string): object | undefined {
  const own = types.filter((type) => apiVersionOf(type) === groupVersion);
  if (own.length === 0) return undefined;
  return { kind: 'APIResourceList', apiVersion: 'v1', groupVersion, resources: own.flatMap(listedResources) };
}

function listedResources(type: ResourceType): object[] {
  const { namespaced, kind, plural: name, singular: singularName, verbs, shortNames, categories } = type;
  const main = {
    name,
    singularName,
    namespaced,
    kind,
    verbs,
    ...(shortNames.length === 0 ? {} : { shortNames }),
    ...(categories.length === 0 ? {} : { categories }),
  };
  const subs = subresources(type).map((sub) => {
    const own = sub.kind.group === type.group;
    const foreign = own ? {} : { group: sub.kind.group, version: sub.kind.version };
    return {
      name: `${name}/${sub.name}`,
      singularName: '',
      namespaced,
      ...foreign,
      kind: sub.kind.kind,
      verbs: sub.verbs,
    };
  });
  return [main, ...subs];
}
