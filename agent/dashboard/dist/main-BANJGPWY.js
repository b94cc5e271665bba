import{d as r,da as o,he as e,ob as m}from"/assets/chunk-K6PHI3H3.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
