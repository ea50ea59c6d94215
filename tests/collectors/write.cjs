// Writes batches of points with a JavaScript client: node write.cjs CLIENT URL DATABASE TOKEN < batches.json
//
// Each batch is [precision, points]. As in Node-RED, the string "3i" stands for an integer. Times are strings.
const { mkdtempSync, readFileSync, symlinkSync, writeFileSync } = require('node:fs');
const { dirname, join } = require('node:path');

const [client, url, database, token] = process.argv.slice(2);
const { hostname, port } = new URL(url);
const batches = JSON.parse(readFileSync(0));
const isInteger = (value) => /^-?\d+i$/.test(value);
const v1Precision = (precision) => ({ us: 'u', ns: 'n' })[precision] ?? precision;
// The package `influx`, which Node-RED uses for 1.x, leaves this to its caller; see findings/npm-influx-measurement-not-escaped.sh.
if (['influx', 'node-red:1.x'].includes(client)) {
  for (const point of batches.flatMap(([, points]) => points)) point.measurement = require('influx').escape.measurement(point.measurement);
}

async function influx() {
  const { FieldType, InfluxDB } = require('influx');
  const types = { number: FieldType.FLOAT, string: FieldType.STRING, boolean: FieldType.BOOLEAN };
  const connection = new InfluxDB({ host: hostname, port, database, username: 'user', password: token });
  const [host] = await connection.ping(30000);
  if (!host.online) throw new Error('the server is offline');
  // Only a schema can declare an integer.
  for (const [precision, points] of batches) {
    for (const { measurement, tags, fields, time } of points) {
      const entries = Object.entries(fields);
      const schema = entries.map(([name, value]) => [name, isInteger(value) ? FieldType.INTEGER : types[typeof value]]);
      const values = entries.map(([name, value]) => [name, isInteger(value) ? parseInt(value) : value]);
      connection.addSchema({ measurement, tags: Object.keys(tags), fields: Object.fromEntries(schema) });
      const point = { measurement, tags, fields: Object.fromEntries(values), timestamp: time };
      await connection.writePoints([point], { precision: v1Precision(precision) });
    }
  }
}

async function influxdbClient() {
  const { InfluxDB, Point } = require('@influxdata/influxdb-client');
  for (const [precision, points] of batches) {
    const options = { maxRetries: 0, gzipThreshold: precision === 'ms' ? 0 : 1e6 };
    const writer = new InfluxDB({ url, token }).getWriteApi('home', database, precision, options);
    for (const { measurement, tags, fields, time } of points) {
      const point = new Point(measurement).timestamp(time);
      for (const [name, value] of Object.entries(tags)) point.tag(name, value);
      for (const [name, value] of Object.entries(fields)) {
        if (isInteger(value)) point.intField(name, parseInt(value));
        else if (typeof value === 'number') point.floatField(name, value);
        else if (typeof value === 'string') point.stringField(name, value);
        else point.booleanField(name, value);
      }
      writer.writePoint(point);
    }
    await writer.close();
  }
}

// Runs a flow with an "influxdb out" node for each precision, and sends it one message for each point.
async function nodeRed(influxdbVersion) {
  const RED = require('node-red');
  const userDir = mkdtempSync('node-red-');
  symlinkSync(dirname(dirname(require.resolve('node-red/package.json'))), join(userDir, 'node_modules'));
  const outputs = [...new Set(batches.map(([precision]) => precision))].map((precision) => ({
    id: precision, z: 'flow', type: 'influxdb out', influxdb: 'server', x: 0, y: 0, wires: [], database, org: 'home', bucket: database,
    precision: v1Precision(precision), precisionV18FluxV20: precision,
  }));
  const server = { id: 'server', type: 'influxdb', influxdbVersion, hostname, port, database, url };
  writeFileSync(join(userDir, 'flows.json'), JSON.stringify([{ id: 'flow', type: 'tab' }, server, ...outputs]));
  writeFileSync(join(userDir, 'flows_cred.json'), JSON.stringify({ server: { username: 'user', password: token, token } }));
  RED.init({ userDir: join(process.cwd(), userDir), flowFile: 'flows.json', credentialSecret: false, httpAdminRoot: false, httpNodeRoot: false });
  const started = new Promise((resolve) => RED.events.once('flows:started', resolve));
  await RED.start();
  await started;
  let onComplete;
  RED.hooks.add('onComplete', (event) => onComplete(event));
  for (const [precision, points] of batches) {
    for (const { measurement, tags, fields, time } of points) {
      const completed = new Promise((resolve) => (onComplete = resolve));
      RED.nodes.getNode(precision).receive({ measurement, payload: [{ ...fields, time }, tags] });
      const { error } = await completed;
      if (error) throw error;
    }
  }
}

const clients = { influx, '@influxdata/influxdb-client': influxdbClient };
const writing = client.startsWith('node-red:') ? nodeRed(client.split(':')[1]) : clients[client]();
// Node-RED's timers would keep the process alive.
writing.then(() => process.exit(0));
