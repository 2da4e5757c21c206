import type { Container } from '@hayate/operator/kube/core.ts';
import type { Resource } from '@hayate/operator/kube/object.ts';

/** A ConfigMap or Secret that provides environment variables to a container. */
export interface ConfigurationSource {
  kind: 'ConfigMap' | 'Secret';
  name: string;
  /** Whether the container may start without the ConfigMap or Secret. If false, the container waits until it exists. */
  optional: boolean;
}

/** The data of each ConfigMap and Secret, by {@link sourceKey}. */
export type Configuration = ReadonlyMap<string, Readonly<Record<string, string>>>;

/** Reads the data of a ConfigMap or Secret. Resolves to undefined if the object does not exist. */
export type ReadSource = (source: ConfigurationSource) => Promise<Readonly<Record<string, string>> | undefined>;

export function configurationResource(kind: ConfigurationSource['kind']): Resource {
  return { group: '', version: 'v1', plural: kind === 'Secret' ? 'secrets' : 'configmaps' };
}

/** Decodes the `data` field, which is base64 in a Secret and plain text in a ConfigMap. */
export function decodeData(
  kind: ConfigurationSource['kind'],
  data: Readonly<Record<string, string>> = {},
): Readonly<Record<string, string>> {
  if (kind === 'ConfigMap') return data;
  return Object.fromEntries(Object.entries(data).map(([key, value]) => [key, Buffer.from(value, 'base64').toString()]));
}

export function sourceKey({ kind, name }: Pick<ConfigurationSource, 'kind' | 'name'>): string {
  return `${kind}/${name}`;
}

/** Lists the ConfigMaps and Secrets referenced by `env` and `envFrom`. May contain duplicates. */
export function sourcesOf({ env, envFrom }: Partial<Container>): ConfigurationSource[] {
  const wholeSources = (envFrom ?? []).map(({ configMapRef, secretRef }) => [configMapRef, secretRef] as const);
  const keySources = (env ?? []).map(({ valueFrom }) => [valueFrom?.configMapKeyRef, valueFrom?.secretKeyRef] as const);
  return [...wholeSources, ...keySources].flatMap(([configMap, secret]) => {
    const sourceOf = (kind: ConfigurationSource['kind'], reference: typeof configMap) =>
      reference === undefined ? [] : [{ kind, name: reference.name ?? '', optional: reference.optional === true }];
    return [...sourceOf('ConfigMap', configMap), ...sourceOf('Secret', secret)];
  });
}

/** Reads a container's ConfigMaps and Secrets. If one is missing, returns the same error message as a real kubelet. */
export async function readConfiguration(
  container: Container = { name: '' },
  read: ReadSource,
): Promise<{ ok: true; configuration: Configuration } | { ok: false; message: string }> {
  const configuration = new Map<string, Readonly<Record<string, string>>>();
  for (const source of sourcesOf(container)) {
    const values = configuration.get(sourceKey(source)) ?? (await read(source));
    if (values !== undefined) configuration.set(sourceKey(source), values);
    else if (!source.optional) return { ok: false, message: `${source.kind.toLowerCase()} "${source.name}" not found` };
  }
  for (const { valueFrom } of container.env ?? []) {
    for (const [kind, ref] of [
      ['ConfigMap', valueFrom?.configMapKeyRef],
      ['Secret', valueFrom?.secretKeyRef],
    ] as const) {
      if (ref === undefined || ref.optional === true) continue;
      if (!Object.hasOwn(configuration.get(sourceKey({ kind, name: ref.name ?? '' })) ?? {}, ref.key)) {
        return { ok: false, message: `couldn't find key ${ref.key} in ${kind} ${ref.name}` };
      }
    }
  }
  return { ok: true, configuration };
}
