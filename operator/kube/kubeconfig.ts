import { existsSync, readFileSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { homedir } from 'node:os';
import path from 'node:path';
import { hostOf, isInRanges, matchesNoProxy } from '@hayate/crds/no-proxy.ts';
import { isObject } from '@hayate/crds/object-meta.ts';
import { parseAllDocuments } from 'yaml';

type Env = Readonly<Record<string, string | undefined>>;
/** The fields of a kubeconfig, or of one of its clusters, users or contexts. */
type Fields = Record<string, unknown>;

export interface ClusterAccess {
  /** A kubeconfig for KubeClient. It has only the selected context, and its paths are absolute. */
  kubeconfig: string;
  /** The name of the context. Undefined for a pod's service account, for which kubectl has no context. */
  context: string | undefined;
  /** The name of the context's cluster. Undefined for a pod's service account. */
  cluster: string | undefined;
  server: string;
  namespace: string | undefined;
  /** Set if the cluster is reached through the proxy in this variable, such as `HTTPS_PROXY`. */
  proxyVariable?: string;
}

/** There is no usable kubeconfig; the message says what to do. */
export class KubeconfigError extends Error {
  override readonly name = 'KubeconfigError';
  readonly code = 'BadKubeconfig';
  readonly retryable = false;
}

const serviceAccountDirectory = '/var/run/secrets/kubernetes.io/serviceaccount';
const proxyProtocols = ['http:', 'https:', 'socks5:'];

/**
 * Finds the cluster that kubectl would use. If several files define an entry, the first wins. Missing files, empty
 * files and the entries that the context does not use are ignored. If no context is selected, a pod uses its service
 * account.
 * @param contextName defaults to the current context
 * @throws KubeconfigError
 */
export function clusterAccess(
  env: Env,
  contextName: string | undefined,
  accountDirectory = serviceAccountDirectory,
): ClusterAccess {
  const paths = kubeconfigPaths(env);
  const where = paths.join(' or ');
  const files = paths.filter((file) => existsSync(file)).map(load);
  const selected = contextName || files.map(({ fields }) => textOf(fields['current-context'])).find(Boolean);
  if (selected === undefined && isInPod(env, accountDirectory)) return serviceAccountAccess(env, accountDirectory);
  if (files.length === 0)
    throw new KubeconfigError(`there is no kubeconfig at ${where}; set KUBECONFIG to your cluster's kubeconfig file`);

  const contexts = entriesOf(files, 'context');
  const choice = `it has ${[...contexts.keys()].join(', ') || 'none'}`;
  if (selected === undefined)
    throw new KubeconfigError(`no context is selected in ${where}: give one with --context; ${choice}`);
  const context = contexts.get(selected);
  if (context === undefined) throw new KubeconfigError(`there is no context ${selected} in ${where}; ${choice}`);

  const clusterName = textOf(context['cluster']);
  const cluster = entriesOf(files, 'cluster').get(clusterName ?? '');
  if (cluster === undefined)
    throw new KubeconfigError(`context ${selected} in ${where} refers to a cluster that is not defined there`);
  const server = textOf(cluster['server']);
  if (server === undefined || !/^https?:/.test(URL.parse(server)?.protocol ?? ''))
    throw new KubeconfigError(`cluster ${clusterName} in ${where} needs a server such as https://HOST:PORT`);
  const statedProxy = textOf(cluster['proxy-url']);
  const { url: proxyUrl, source } =
    statedProxy === undefined
      ? proxyOfEnvironment(new URL(server), env)
      : { url: statedProxy, source: `the proxy-url of cluster ${clusterName} in ${where}` };
  // The message omits the URL, because the URL may contain a password.
  if (proxyUrl !== undefined && !proxyProtocols.includes(URL.parse(proxyUrl)?.protocol ?? ''))
    throw new KubeconfigError(`${source} is no http, https or socks5 URL`);
  const user = entriesOf(files, 'user').get(textOf(context['user']) ?? '') ?? {};
  return {
    kubeconfig: kubeconfigOf({ ...cluster, 'proxy-url': proxyUrl }, user),
    context: selected,
    cluster: clusterName,
    server,
    namespace: textOf(context['namespace']),
    ...(statedProxy === undefined && proxyUrl !== undefined && { proxyVariable: source }),
  };
}

/** Source: the package `httpproxy` of Go, which kubectl uses. Unlike in curl, the uppercase variable comes first. */
function proxyOfEnvironment(server: URL, env: Env): { url: string | undefined; source: string } {
  const variable = (name: string) => (env[name] || env[name.toLowerCase()] || '').trim();
  const source = server.protocol === 'https:' ? 'HTTPS_PROXY' : 'HTTP_PROXY';
  const host = hostOf(server);
  const isLoopback = host === 'localhost' || isInRanges(host, ['127.0.0.0/8', '::1']);
  const entries = variable('NO_PROXY')
    .toLowerCase()
    .split(',')
    .map((entry) => entry.trim());
  // An entry with a leading dot stands only for the subdomains.
  const exempts = (entry: string) => !['', `.${host}`, `*.${host}`].includes(entry) && matchesNoProxy(entry, server);
  const value = variable(source);
  if (value === '' || isLoopback || entries.some(exempts)) return { url: undefined, source };
  // Both schemes of SOCKS mean the same in Go, and here: the proxy resolves the server's name.
  return { url: value.includes('://') ? value.replace(/^socks5h:/i, 'socks5:') : `http://${value}`, source };
}

/** Returns an entry with the fields that @kubernetes/client-node drops when it loads a kubeconfig. */
function entryOf(kubeconfig: string, kind: 'cluster' | 'user', name: string): Fields {
  return entriesOf([{ directory: '.', fields: parseFields(kubeconfig) }], kind).get(name) ?? {};
}

export function tokenFileOf(kubeconfig: string, userName: string): string | undefined {
  return textOf(entryOf(kubeconfig, 'user', userName)['tokenFile']);
}

/** Describes a cluster for a credential plugin that has `provideClusterInfo`. */
export function clusterInfoOf(kubeconfig: string, clusterName: string, ca: Buffer | undefined): Fields {
  const cluster = entryOf(kubeconfig, 'cluster', clusterName);
  const passed = ['server', 'tls-server-name', 'insecure-skip-tls-verify', 'proxy-url', 'disable-compression'];
  const extensions = Array.isArray(cluster['extensions']) ? cluster['extensions'].filter(isObject) : [];
  return {
    ...Object.fromEntries(passed.map((field) => [field, cluster[field]])),
    'certificate-authority-data': ca?.toString('base64'),
    config: extensions.find(({ name }) => name === 'client.authentication.k8s.io/exec')?.['extension'],
  };
}

/** The files that kubectl would read: KUBECONFIG if set, otherwise ~/.kube/config. */
function kubeconfigPaths({ KUBECONFIG = '' }: Env): string[] {
  const named = KUBECONFIG.split(path.delimiter).filter((file) => file !== '');
  return named.length > 0 ? named : [path.join(homedir(), '.kube', 'config')];
}

interface KubeconfigFile {
  directory: string;
  fields: Fields;
}

function load(file: string): KubeconfigFile {
  try {
    return { directory: path.dirname(file), fields: parseFields(readFileSync(file, 'utf8')) };
  } catch (error) {
    // The parser's further lines quote the file, which has credentials.
    const [problem = ''] = (error as Error).message.split('\n');
    throw new KubeconfigError(`${file} is not a valid kubeconfig: ${problem.replace(/:$/, '')}`, { cause: error });
  }
}

function parseFields(text: string): Fields {
  // Like kubectl, accept merge keys and repeated keys, and read only the first document.
  const [document] = parseAllDocuments(text, { merge: true, uniqueKeys: false, logLevel: 'error' });
  if (document?.errors[0] !== undefined) throw document.errors[0];
  const parsed: unknown = document?.toJS() ?? {};
  if (!isObject(parsed)) throw new Error('it is not a YAML mapping');
  return parsed;
}

const textOf = (value: unknown): string | undefined => (typeof value === 'string' && value !== '' ? value : undefined);

/** Returns the clusters, users or contexts of all files by name. */
function entriesOf(files: readonly KubeconfigFile[], kind: 'cluster' | 'user' | 'context'): Map<string, Fields> {
  const entries = new Map<string, Fields>();
  for (const { directory, fields } of files) {
    const listed: unknown = fields[`${kind}s`];
    for (const entry of Array.isArray(listed) ? listed.filter(isObject) : []) {
      const name = textOf(entry['name']);
      if (name === undefined || entries.has(name)) continue;
      entries.set(name, isObject(entry[kind]) ? withAbsolutePaths(entry[kind], directory) : {});
    }
  }
  return entries;
}

const pathFields = ['certificate-authority', 'client-certificate', 'client-key', 'tokenFile'];

/** Resolves the paths of a cluster or a user, which are relative to the directory of their kubeconfig. */
function withAbsolutePaths(fields: Fields, directory: string): Fields {
  const resolved = { ...fields };
  for (const field of pathFields) {
    const file = textOf(fields[field]);
    if (file !== undefined) resolved[field] = path.resolve(directory, file);
  }
  const plugin = isObject(fields['exec']) ? fields['exec'] : {};
  const command = textOf(plugin['command']);
  // A command without a slash is looked up in PATH.
  if (command?.includes('/')) resolved['exec'] = { ...plugin, command: path.resolve(directory, command) };
  return resolved;
}

function kubeconfigOf(cluster: Fields, user: Fields): string {
  const name = 'selected';
  return JSON.stringify({
    clusters: [{ name, cluster }],
    users: [{ name, user }],
    contexts: [{ name, context: { cluster: name, user: name } }],
    'current-context': name,
  });
}

/** Source: `inClusterClientConfig.Possible` in client-go. */
function isInPod(env: Env, accountDirectory: string): boolean {
  const hasAddress = Boolean(env['KUBERNETES_SERVICE_HOST'] && env['KUBERNETES_SERVICE_PORT']);
  return hasAddress && existsSync(path.join(accountDirectory, 'token'));
}

/** The connection of a pod's service account. It never uses a proxy. */
export function serviceAccountAccess(env: Env, accountDirectory = serviceAccountDirectory): ClusterAccess {
  const host = env['KUBERNETES_SERVICE_HOST']!;
  const server = `https://${isIPv6(host) ? `[${host}]` : host}:${env['KUBERNETES_SERVICE_PORT']}`;
  const cluster = { server, 'certificate-authority': path.join(accountDirectory, 'ca.crt') };
  const namespaceFile = path.join(accountDirectory, 'namespace');
  const accountNamespace = existsSync(namespaceFile) ? readFileSync(namespaceFile, 'utf8').trim() : '';
  return {
    kubeconfig: kubeconfigOf(cluster, { tokenFile: path.join(accountDirectory, 'token') }),
    context: undefined,
    cluster: undefined,
    server,
    namespace: env['POD_NAMESPACE'] || accountNamespace || undefined,
  };
}
