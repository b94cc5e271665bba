import{Md as e,ba as o,cb as m,d as r}from"/assets/chunk-IJAL4AA2.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
