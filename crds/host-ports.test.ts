import assert from 'node:assert/strict';
import { publishedPort } from './host-ports.ts';

describe('publishedPort', () => {
  const metadata = { annotations: { 'hayate.dev/host-port-9464': '12000' } };

  it('returns the host port of a local pod, if the container port is mapped', () => {
    const pod = { metadata, status: { podIP: '127.0.0.1' } };
    assert.equal(publishedPort(pod, 9464), 12_000);
    assert.equal(publishedPort(pod, 8080), 8080);
  });

  it('ignores the annotation on Kubernetes', () => {
    assert.equal(publishedPort({ metadata, status: { podIP: '10.0.0.7' } }, 9464), 9464);
  });
});
