import { mount } from "svelte";
import App from "./App.svelte";
import "./app.css";
import { finishLogin } from "./lib/access/oidc.svelte";
import { pulse } from "./lib/pulse.svelte";
import "./lib/upgrade";

finishLogin();
void pulse.keep();

const target = document.getElementById("app");
if (target) mount(App, { target });
