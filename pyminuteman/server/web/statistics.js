// What the kernel counts, by VIP. One VIP is several services of the kernel where it has several addresses.

import { hostPort } from "./format.js";
import { Series } from "./sparkline.js";

export const addressOf = (row) => hostPort(row.address, row.port);

const none = () => ({ connections: 0, in_bytes: 0, out_bytes: 0 });

const add = (rates, more) => {
  for (const name of Object.keys(rates)) rates[name] += Number.isFinite(more[name]) ? more[name] : 0;
};

// VIP -> {rates, backends: address -> {active, rates}}, each the sum of its services.
export function byVIP(services) {
  const found = new Map();
  for (const service of services) {
    const key = service.vip || service.service;
    if (!found.has(key)) found.set(key, { rates: none(), backends: new Map() });
    const { rates, backends } = found.get(key);
    add(rates, service.rates);
    for (const row of service.backends) {
      const address = addressOf(row);
      if (!backends.has(address)) backends.set(address, { active: 0, rates: none() });
      const sum = backends.get(address);
      sum.active += row.active;
      add(sum.rates, row.rates);
    }
  }
  return found;
}

export const sumOf = (services) => {
  const rates = none();
  for (const service of services.values()) add(rates, service.rates);
  return rates;
};

// The curves of each VIP, and of all together under "".
export class Curves {
  constructor() {
    this.known = new Map([["", this.fresh()]]);
  }

  fresh() {
    return { connections: new Series(), bytes: new Series() };
  }

  of(vip) {
    if (!this.known.has(vip)) this.known.set(vip, this.fresh());
    return this.known.get(vip);
  }

  put(vip, moment, connections, bytes) {
    const curves = this.of(vip);
    curves.connections.put(moment, connections);
    curves.bytes.put(moment, bytes);
  }

  // What /v1/history says.
  begin({ times, vips }) {
    times.forEach((time, at) => {
      const moment = Date.parse(time);
      const there = vips.filter((vip) => vip.connections[at] !== null);
      for (const { vip, connections, bytes } of there) this.put(vip, moment, connections[at], bytes[at]);
      const sum = (name) => there.reduce((all, vip) => all + vip[name][at], 0);
      this.put("", moment, sum("connections"), sum("bytes"));
    });
  }

  // What is now; those of VIPs that have gone are forgotten.
  add(moment, services) {
    for (const key of this.known.keys()) if (key && !services.has(key)) this.known.delete(key);
    const put = (vip, rates) => this.put(vip, moment, rates.connections, rates.in_bytes + rates.out_bytes);
    for (const [key, { rates }] of services) put(key, rates);
    put("", sumOf(services));
  }
}
