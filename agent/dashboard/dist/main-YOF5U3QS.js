import{Bd as e,ab as m,ba as o,d as r}from"/assets/chunk-T7ZMC6VY.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
