/** `npm run cluster`: opens a shell on a cluster with Hayate, S3 and four more nodes. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { client, install } from '../kubernetes.ts';
import { Pool } from './pool.ts';
import { openSite } from './site.ts';

console.log('installing Hayate, and booting four nodes');
const pool = new Pool('spot');
await Promise.all([install('--create-namespace'), pool.add(4)]);
await using stack = new AsyncDisposableStack();
stack.defer(() => client.close());
const site = stack.use(await openSite('s3'));
console.log(`
The nodes ${pool.nodes.join(', ')} are ready. They end with this shell. For example:

  kubectl apply --filename test/cluster/nodes/job.yaml
  kubectl get trainingjobs --watch
  nodes off ${pool.nodes[0]}

\`nodes\` lists the other faults. The Secret ${site.secretName} gives access to ${site.bucketUrl}.
`);
// Ctrl-C is meant for the commands in the shell.
process.on('SIGINT', () => {});
await once(spawn(process.env['SHELL'] ?? 'bash', { stdio: 'inherit' }), 'exit');
