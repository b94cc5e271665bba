import{$a as m,Ad as e,aa as o,d as r}from"/assets/chunk-DKTJVKXP.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
