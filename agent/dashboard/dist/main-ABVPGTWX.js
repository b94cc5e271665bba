import{Dd as e,ba as o,bb as m,e as r}from"/assets/chunk-VI5WWY64.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
