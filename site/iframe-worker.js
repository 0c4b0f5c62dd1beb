/* Search needs a Worker, which browsers do not allow on file:// pages. Emulate one with a hidden
 * iframe.
 */
if (location.protocol === "file:") {
  window.Worker = class extends EventTarget {
    constructor(url) {
      super()
      const frame = document.createElement("iframe")
      frame.hidden = true
      document.documentElement.append(frame)
      const inside = frame.contentWindow
      const load = address => new Promise((done, failed) => {
        const script = inside.document.createElement("script")
        script.src = address
        script.onload = done
        script.onerror = failed
        inside.document.head.append(script)
      })
      const emit = data => this.dispatchEvent(new MessageEvent("message", {data}))
      inside.postMessage = data => emit(structuredClone(data))
      inside.importScripts = (...addresses) => Promise.all(addresses.map(load))
      this.inside = inside
      this.ready = load(url)
    }

    postMessage(data) {
      this.ready.then(() =>
        this.inside.dispatchEvent(new this.inside.MessageEvent("message", {data})))
    }

    terminate() { this.inside.frameElement.remove() }
  }
}
