import { renameSync, rmSync, writeFileSync } from 'node:fs';
import { stringify } from 'yaml';

const name = 'hayate';

/** Whether a kubeconfig's cluster is one that {@link kubeconfig} has described. */
export function isLocalCluster({ cluster, server }: { cluster: string | undefined; server: string }): boolean {
  return cluster === name && server.startsWith('http://127.0.0.1:');
}

/** Returns kubeconfig YAML for the server at `url`. The YAML is a secret, so save it with {@link writeKubeconfig}. */
export function kubeconfig(url: string): string {
  return stringify({
    apiVersion: 'v1',
    kind: 'Config',
    'current-context': name,
    // @kubernetes/client-node rejects plain HTTP without this flag.
    clusters: [{ name, cluster: { server: url, 'insecure-skip-tls-verify': true } }],
    contexts: [{ name, context: { cluster: name, user: name, namespace: 'default' } }],
    users: [{ name, user: {} }],
  });
}

/**
 * Writes a kubeconfig with mode 0600. The text goes to a new file, which is then renamed to `path`. Writing directly
 * could expose the credentials if `path` were a symlink or a file with a looser mode.
 */
export function writeKubeconfig(path: string, text: string): void {
  const fresh = `${path}.${process.pid}.new`;
  rmSync(fresh, { force: true });
  try {
    writeFileSync(fresh, text, { mode: 0o600, flag: 'wx' });
    renameSync(fresh, path);
  } finally {
    rmSync(fresh, { force: true });
  }
}
