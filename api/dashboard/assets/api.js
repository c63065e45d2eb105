// The client of the admin API. Paths are relative, so that a reverse proxy may serve the page under a prefix.

const pollTimeout = 8000; // exceeds the server's timeouts for reads

let clockOffset = 0;

// now returns the time on the node in milliseconds. The browser's clock may differ.
export const now = () => Date.now() + clockOffset;

// APIError is a failed request. The status is 0 if there was no complete response.
export class APIError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

// path is a template tag that escapes the values in a URL.
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

// Client sends requests with one token, until it is closed.
export class Client {
  #token;
  closed = false;

  constructor(token) {
    this.#token = token;
  }

  close() {
    this.closed = true;
  }

  get(url, timeout = pollTimeout) {
    return this.#request("GET", url, undefined, timeout);
  }

  post(url, body) {
    return this.#request("POST", url, JSON.stringify(body)); // only the node knows how long a handover may take
  }

  // query is a POST that changes nothing. A key travels in the body, because it may be a secret.
  query(url, body) {
    return this.#request("POST", url, JSON.stringify(body), pollTimeout);
  }

  async #request(method, url, body, timeout) {
    let response, result;
    try {
      const headers = { Authorization: `Bearer ${this.#token}` };
      response = await fetch(url, { method, headers, body, cache: "no-store", signal: timeout && AbortSignal.timeout(timeout) });
      result = await response.json();
    } catch {
      if (response && !response.ok) throw new APIError(response.status, `The server responded with status ${response.status}.`);
      throw new APIError(0, timeout ? "The node did not respond." : "The node did not respond. The action may still take effect.");
    }
    if (!response.ok) throw new APIError(response.status, result.error ?? `The server responded with status ${response.status}.`);
    const offset = Date.parse(response.headers.get("Date")) - Date.now();
    clockOffset = Math.abs(offset) > 3000 ? offset : 0; // the header is precise only to a second
    return result;
  }

  // poll calls step repeatedly, with pause() milliseconds in between, while the client is open and the tab is visible.
  async poll(pause, step) {
    for (;;) {
      while (document.hidden) {
        await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      }
      if (this.closed) return;
      await step();
      await new Promise((resolve) => setTimeout(resolve, pause()));
    }
  }
}
